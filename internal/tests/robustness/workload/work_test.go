package workload

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/tests/robustness/history"
)

func TestHiddenLoss_WhenTheSessionEnds(t *testing.T) {
	const evicted, stopped, returned = 9 * time.Second, 10 * time.Second, 10500 * time.Millisecond
	hidden := func(at time.Duration, cause error) bool {
		s := &service{ended: map[clientv3.LeaseID]sessionEnd{}}
		s.end(concurrency.SessionEvent{Lease: 1, Err: cause}, at)

		r := oneNode(Plan{})
		r.rec = history.NewRecorderSince(time.Now().Add(-returned))
		r.audit = &auditor{all: map[history.Ticket][]*history.Life{{Name: "a", Token: 5}: {{Lease: 1, Deleted: 6, Gone: evicted}}}}
		o := ownership{Name: "a", Token: 5, Lease: 1, ttl: time.Minute, service: s}

		w := &worker{Node: r.Nodes[0]}
		w.checkLossReported("Locks.Do", o, stopped, nil, nil)
		r.checkDeferred()
		return len(r.violations) > 0
	}

	synctest.Test(t, func(t *testing.T) {
		assert.True(t, hidden(stopped+time.Millisecond, concurrency.ErrLeaseGone), "a server has reported the loss")
		assert.True(t, hidden(stopped-time.Millisecond, concurrency.ErrDeadline), "the deadline has passed during the work")
		assert.False(t, hidden(stopped+time.Millisecond, concurrency.ErrDeadline), "the deadline has passed during the release")
	})
}
