package workload

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/contexts"
	"example.com/etcd/concurrency/internal/tests/library"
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

// sessionWithContext is a session of which only the context is used.
type sessionWithContext struct {
	library.Session
	ctx context.Context
}

func (s sessionWithContext) Ctx() context.Context { return s.ctx }

func TestLossDuringARelease(t *testing.T) {
	const name, token, lease = "lock", 7, 1
	const called, later = time.Minute, time.Minute + time.Second
	cause := concurrency.ErrKeyDeleted
	unfounded := func(p Plan, trouble func(*Run, *session)) bool {
		r := oneNode(p)
		r.rec = history.NewRecorderSince(time.Now().Add(-later))
		s := &session{Session: sessionWithContext{ctx: t.Context()}}
		trouble(r, s)

		w := &worker{Node: r.Nodes[0]}
		o := ownership{Name: name, Token: token, Lease: lease, session: s}
		w.checkReleased("Unlock", o, contexts.Ended(cause), called)
		return len(r.violations) > 0
	}
	none := func(*Run, *session) {}
	evicted := func(name string, token int64, at time.Duration) func(*Run, *session) {
		return func(r *Run, _ *session) { r.evicted = map[int64][]eviction{lease: {{name, token, at}}} }
	}
	revoked := func(at time.Duration) func(*Run, *session) {
		return func(r *Run, _ *session) {
			r.revoked = map[int64]revocation{lease: {ordered: at}}
			r.noteRevoked(lease, true) // the response comes later
		}
	}
	expired := func(_ *Run, s *session) {
		s.Session = sessionWithContext{ctx: contexts.Ended(concurrency.ErrSessionExpired)}
	}
	pauses := Plan{Pauses: true}

	assert.False(t, unfounded(pauses, evicted(name, token, called)))
	assert.False(t, unfounded(pauses, revoked(called)))
	assert.False(t, unfounded(Plan{Pauses: true, Restores: true}, none), "a restore may have taken the key")
	assert.True(t, unfounded(pauses, none))
	assert.True(t, unfounded(pauses, evicted(name, token, later)))
	assert.True(t, unfounded(pauses, revoked(later)))
	assert.True(t, unfounded(pauses, evicted(name, token-1, called)), "that was an earlier key")
	assert.True(t, unfounded(pauses, evicted("other", token, called)), "that was another key of the same batch")
	assert.True(t, unfounded(Plan{}, evicted(name, token, called)), "without pauses, the release ends the context at once")
	assert.True(t, unfounded(pauses, expired), "the end of the session has another cause")

	cause = concurrency.ErrSessionExpired
	assert.False(t, unfounded(pauses, expired))
	assert.True(t, unfounded(pauses, none))
}
