package workload

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/tests/robustness/history"
)

func TestCostOfProclaim(t *testing.T) {
	tooSlow := func(s *session, failure string, roundTrips time.Duration) bool {
		r := oneNode(Plan{})
		w := &worker{Node: r.Nodes[0], session: s}
		w.checkCost(call{op: "Proclaim"}, history.Call{Return: roundTrips * time.Second, Error: failure}, 0)
		r.checkDeferred()
		return len(r.violations) > 0
	}
	deposed := concurrency.ErrElectionNotLeader.Error()

	assert.False(t, tooSlow(&session{}, deposed, 1))
	assert.True(t, tooSlow(&session{}, deposed, 2))
	assert.True(t, tooSlow(&session{lent: true}, "", 2))
	assert.False(t, tooSlow(&session{lent: true}, deposed, 2), "it asks for the lease")
	assert.True(t, tooSlow(&session{lent: true}, deposed, 3))
}
