package history_test

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"example.com/etcd/concurrency/internal/tests/robustness/history"
)

// In each history, a backup is restored at 20.
func TestCheckRestored(t *testing.T) {
	for _, c := range []struct{ name, found, history string }{
		{"a holder whose key is not in the backup", "", `
{"life":{"name":"a","token":5,"lease":1,"created":10,"deleted":6,"gone":20,"undone":true}}
{"life":{"name":"a","token":5,"lease":2,"created":21}}
{"hold":{"client":1,"name":"a","token":5,"lease":1,"start":10,"end":30}}
{"hold":{"client":2,"name":"a","token":5,"lease":2,"start":21,"end":30}}`},
		{"a waiter whose key is not in the backup", "overstay, claim", `
{"life":{"name":"a","token":4,"lease":1,"created":5,"deleted":5,"gone":25}}
{"life":{"name":"a","token":5,"lease":2,"created":10,"deleted":6,"gone":20,"undone":true}}
{"hold":{"client":2,"name":"a","token":5,"lease":2,"start":25,"end":30}}`},
		{"a key that is back is held beside the next one", "overlap", `
{"life":{"name":"a","token":4,"lease":1,"created":5,"deleted":6,"gone":15}}
{"life":{"name":"a","token":5,"lease":2,"created":10}}
{"life":{"name":"a","token":4,"lease":1,"created":20,"revived":true}}
{"hold":{"client":2,"name":"a","token":5,"lease":2,"start":15,"end":30}}
{"hold":{"client":1,"name":"a","token":4,"lease":1,"start":25,"end":30}}`},
		{"a deletion hits the same ticket after the restore", "overstay", `
{"life":{"name":"a","token":5,"lease":1,"created":10,"deleted":6,"gone":20,"undone":true}}
{"life":{"name":"a","token":5,"lease":1,"created":21,"deleted":6,"gone":25}}
{"hold":{"client":1,"name":"a","token":5,"lease":1,"start":21,"end":30}}`},
	} {
		var found []string
		for _, v := range history.CheckRestored(decode(t, c.history), history.Clock{}, history.Tally{}) {
			found = append(found, v.Property)
		}
		assert.Equal(t, fields(c.found), found, c.name)
	}
}
