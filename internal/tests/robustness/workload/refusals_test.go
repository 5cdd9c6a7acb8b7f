package workload

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"example.com/etcd/concurrency/internal/tests/robustness/history"
)

func TestUnfoundedRefusals(t *testing.T) {
	const name, own, other = "lock-0", 1, 2 // it has two permits
	key := func(lease int64, kind string) history.Record {
		return history.Record{Life: &history.Life{Name: name, Lease: lease, Kind: kind}}
	}
	founded := func(op, kind string, h ...history.Record) bool {
		record := history.Call{Op: op, Name: name, Call: 10, Return: 20}
		r := oneNode(Plan{})
		r.refusals = []refusal{{call{op: op, name: name, kind: kind, lease: own}, record}}
		return len(r.unfoundedRefusals(append(h, history.Record{Call: &record}))) == 0
	}

	assert.True(t, founded("TryLock", "", key(other, "")))
	assert.True(t, founded("TryLock", "", key(own, "r")))
	assert.False(t, founded("TryLock", "", key(own, "")))
	assert.False(t, founded("TryLock", "", history.Record{Life: &history.Life{Name: name, Deleted: 7, Gone: 9}}))

	assert.False(t, founded("TryRLock", "r", key(other, "r")))
	assert.True(t, founded("TryRLock", "r", key(other, "p")))
	assert.False(t, founded("TryAcquire", "p", key(other, "p")))
	assert.True(t, founded("TryAcquire", "p", key(other, "p"), key(own, "p")))

	assert.False(t, founded("Locks.Do", ""))
	assert.True(t, founded("Locks.Do", "", history.Record{Hold: &history.Hold{Name: name, End: 15}}), "a holder without a key")
}
