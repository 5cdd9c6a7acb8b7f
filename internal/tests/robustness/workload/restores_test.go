package workload

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"example.com/etcd/concurrency/internal/tests/robustness/history"
)

func TestHeldAgain(t *testing.T) {
	const s = time.Second
	found := func(deleted time.Duration, evicted bool) bool {
		h := history.History{
			{Life: &history.Life{Name: "a", Token: 5, Created: s, Deleted: 6, Gone: deleted}},
			{Life: &history.Life{Name: "a", Token: 5, Created: 20 * s, Revived: true}},
			{Hold: &history.Hold{Name: "a", Token: 5, Start: 21 * s, End: 22 * s}},
		}
		if evicted {
			h = append(h, history.Record{Loss: &history.Loss{Name: "a", Token: 5, At: deleted}})
		}
		return len(oneNode(Plan{TTLs: []int{6}}).heldAgain(h)) > 0
	}
	assert.True(t, found(19*s, false), "it has deleted the key itself")
	assert.True(t, found(10*s, true), "it had the time to notice the eviction")
	assert.False(t, found(19*s, true))
}

func TestHeldAgain_AfterOrphan(t *testing.T) {
	const s, lease = time.Second, 1
	found := func(orphaned, resumed time.Duration) bool {
		r := oneNode(Plan{TTLs: []int{6}})
		r.orphaned = map[int64][]time.Duration{lease: {orphaned}}
		return len(r.heldAgain(history.History{
			{Life: &history.Life{Name: "a", Token: 5, Lease: lease, Created: 2 * s, Deleted: 6, Gone: 16 * s}},
			{Life: &history.Life{Name: "a", Token: 5, Lease: lease, Created: 20 * s, Revived: true}},
			{Call: &history.Call{Op: "Lock", Name: "a", Lease: lease, Call: resumed, Return: resumed}},
			{Hold: &history.Hold{Name: "a", Token: 5, Lease: lease, Start: 21 * s, End: 22 * s}},
		})) > 0
	}

	assert.False(t, found(10*s, 21*s), "the key has expired between two sessions")
	assert.True(t, found(10*s, 12*s), "the successor has deleted it")
	assert.True(t, found(17*s, 21*s), "its own session had deleted it")
	assert.True(t, found(s, 21*s), "an earlier session was orphaned")
}

func TestStuckCalls(t *testing.T) {
	life := func(token, lease int64) history.Record {
		return history.Record{Life: &history.Life{Name: "a", Token: token, Lease: lease}}
	}
	stuck := func(h ...history.Record) bool {
		h = append(h, history.Record{Call: &history.Call{Op: "Acquire", Name: "a", Lease: 1, Return: time.Minute}})
		return len(oneNode(Plan{TTLs: []int{6}}).stuckCalls(h)) > 0
	}
	assert.True(t, stuck(), "behind nothing")
	assert.True(t, stuck(life(4, 1), life(5, 2), life(6, 1)), "behind a key of its own session")
	assert.False(t, stuck(life(5, 2), life(6, 1)), "behind another session")
	assert.False(t, stuck(life(4, 1), history.Record{Hold: &history.Hold{Name: "a", End: time.Minute}}), "behind a holder")
}

func TestStuckCalls_AfterALostRequest(t *testing.T) {
	stuck := func(op string, fault Span) bool {
		r := oneNode(Plan{TTLs: []int{6}})
		r.Nodes[0].DisturbAll(fault)
		call := history.Call{Op: op, Name: "a", Lease: 1, Call: 10 * time.Second, Return: time.Minute}
		return len(r.stuckCalls(history.History{{Call: &call}})) > 0
	}
	before, during, late := Span{0, 5 * time.Second}, Span{0, 15 * time.Second}, Span{58 * time.Second, time.Minute}

	assert.False(t, stuck("Proclaim", during), "its only request may have been lost")
	assert.False(t, stuck("Proclaim, resumed", during))
	assert.True(t, stuck("Campaign", during), "it has to send its request again")
	assert.True(t, stuck("Proclaim", before), "its request was not lost")
	assert.True(t, stuck("Proclaim", late), "it was stuck before the fault")
}

func TestStuckCalls_BehindAWrappedWatcher(t *testing.T) {
	const s = time.Second
	stuck := func(restored, deleted time.Duration) bool {
		r := oneNode(Plan{TTLs: []int{6}, Restores: true, WrappedWatcher: true})
		return len(r.stuckCalls(history.History{
			{Life: &history.Life{Name: "a", Token: 4, Lease: 1, Revived: true, Created: restored, Deleted: 9, Gone: deleted}},
			{Call: &history.Call{Op: "Acquire", Name: "a", Lease: 1, Call: 10 * s, Return: time.Minute}},
		})) > 0
	}
	assert.False(t, stuck(15*s, 55*s), "it doesn't know of the key")
	assert.True(t, stuck(15*s, 40*s), "it went on waiting after the key was deleted")
	assert.True(t, stuck(5*s, 55*s), "its join has shown the key")
}
