package history_test

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"example.com/etcd/concurrency/internal/tests/robustness/history"
)

func TestTally(t *testing.T) {
	tally := history.Tally{}
	history.Check(decode(t, `
{"hold":{"name":"a","token":5,"start":10,"end":21}}
{"loss":{"name":"a","token":5,"at":18}}
{"hold":{"name":"a","token":7,"start":20,"end":30}}`), history.Clock{}, tally)

	assert.Equal(t, history.Cases{Judged: 1, Excused: 1}, tally["overlap"], "one holder was evicted")
	assert.Equal(t, history.Cases{Judged: 2}, tally["claim"])
	assert.NotContains(t, tally, "write")
}
