package history_test

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"example.com/etcd/concurrency/internal/tests/robustness/history"
)

func TestValues(t *testing.T) {
	const leader = `{"life":{"name":"a","token":5,"value":"old","updates":[{"value":"new","rev":8}]}}`
	for record, violations := range map[string]int{
		`{"announcement":{"name":"a","token":5,"value":"old"}}`: 0,
		`{"announcement":{"name":"a","token":5,"value":"new"}}`: 0,
		`{"announcement":{"name":"a","token":5,"value":"odd"}}`: 1,

		`{"sighting":{"package":"here","name":"a","token":5,"value":"old","from":7,"to":7}}`: 0,
		`{"sighting":{"package":"here","name":"a","token":5,"value":"new","from":8,"to":8}}`: 0,
		`{"sighting":{"package":"here","name":"a","token":5,"value":"old","from":8,"to":8}}`: 1,
	} {
		assert.Len(t, history.Check(decode(t, leader+record), history.Clock{}, history.Tally{}), violations, record)
	}
}
