package concurrency

import (
	"context"
	"math/rand/v2"
	"runtime"
	"slices"
	"testing"
	"time"
	"weak"

	"github.com/stretchr/testify/require"
	v3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/etcdtest"
)

// Whatever the handles of a session do with their slot, in any order:
//
//  1. a ticket whose deletion was decided is not granted;
//  2. a ticket that a handle waits with, or holds, is not deleted as unwanted;
//  3. a grant is over exactly when its ticket is being deleted, was seen to be gone, or was followed by a newer grant;
//  4. once no handle waits, what a failed call may have left is cleaned up, also if clean-ups fail;
//  5. in the end nothing of the slot is left.
//
// The model is one key of etcd: its ticket, and whether it exists.
func TestSlot(t *testing.T) {
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	random := rand.New(rand.NewPCG(seed, 0))
	for range 500 {
		m := &slotModel{tb: t, slots: &slots{of: map[string]*slot{}}, rev: 1, gone: map[int64]bool{}, deleting: map[int64]bool{}}
		for range 80 {
			m.step(random)
		}
		m.end()
	}
}

type slotModel struct {
	tb    testing.TB
	slots *slots

	rev            int64 // of the newest ticket
	gone, deleting map[int64]bool
	grants         []*grant
	waiting        int
	releasing      int64 // the ticket of the release under way, or 0
	orphan         bool  // a call has failed since the last clean-up that succeeded
	cleanups       int
}

func (m *slotModel) at(f func(s *slot)) { m.slots.at("name/1", f) }

func forgetUpTo(s *slot, rev int64) {
	if s.granted != nil && s.granted.rev <= rev {
		s.forget(s.granted)
	}
}

func (m *slotModel) ticket() ticket { return ticket{"name/1", m.rev} }

// granted reports whether a handle owns by the newest ticket.
func (m *slotModel) granted() bool {
	return slices.ContainsFunc(m.grants, func(g *grant) bool { return g.ticket == m.ticket() && !g.over.Load() })
}

func (m *slotModel) step(random *rand.Rand) {
	switch random.IntN(8) {
	case 0: // an acquisition begins
		m.at(func(s *slot) { s.users++; s.waiting++ })
		m.waiting++
	case 1: // and gets the lock
		if m.waiting > 0 && !m.gone[m.rev] {
			m.grant()
		}
	case 2: // and ends
		if m.waiting > 0 {
			m.exit(random.IntN(2) == 0)
		}
	case 3: // a release begins
		if m.granted() && m.releasing == 0 {
			m.at(func(s *slot) { s.markDeleting(m.ticket()) })
			m.deleting[m.rev], m.releasing = true, m.rev
		}
	case 4: // and ends
		if m.releasing > 0 {
			m.released(random.IntN(2) == 0)
		}
	case 5: // another client deletes the key, and a handle notices
		m.gone[m.rev] = true
		m.at(func(s *slot) { forgetUpTo(s, m.rev) })
	case 6: // the session gets another ticket
		if m.gone[m.rev] && m.waiting > 0 {
			m.rev++
		}
	case 7:
		if m.cleanups > 0 {
			m.clean(random.IntN(2) == 0)
		}
	}
	for _, g := range m.grants {
		over := m.gone[g.rev] || m.deleting[g.rev] || g.rev < m.rev
		if g.over.Load() {
			require.True(m.tb, over, "3: %v", g.ticket)
		} else {
			require.False(m.tb, m.gone[g.rev] || m.deleting[g.rev], "3: %v", g.ticket)
		}
	}
	require.False(m.tb, m.orphan && m.waiting == 0 && m.cleanups == 0, "4")
}

func (m *slotModel) grant() {
	m.at(func(s *slot) {
		g := s.grant(m.ticket())
		require.Equal(m.tb, g == nil, m.deleting[m.rev], "1")
		if g != nil {
			require.Equal(m.tb, m.ticket(), g.ticket)
			require.False(m.tb, g.over.Load())
			m.grants = append(m.grants, g)
		}
	})
}

func (m *slotModel) released(failed bool) {
	m.at(func(s *slot) {
		if forgetUpTo(s, m.releasing); failed {
			s.cleanups++
		}
	})
	if failed {
		m.orphan = true
		m.cleanups++
	} else {
		m.gone[m.releasing] = true
	}
	m.releasing = 0
}

func (m *slotModel) exit(failed bool) {
	m.waiting--
	m.at(func(s *slot) {
		s.users--
		s.waiting--
		if failed {
			s.orphaned, m.orphan = true, true
		}
		if s.beginCleanup() {
			m.cleanups++
		}
	})
}

// clean is one round of a clean-up.
func (m *slotModel) clean(failed bool) {
	err := context.Canceled
	if !failed {
		err = nil
		wanted := m.waiting > 0 || m.granted()
		m.at(func(s *slot) {
			unwanted := !m.gone[m.rev] && s.markDeletingIfUnwanted(m.ticket())
			require.True(m.tb, unwanted || wanted || m.gone[m.rev] || m.releasing > 0, "4")
			if unwanted {
				require.False(m.tb, wanted && !m.deleting[m.rev], "2")
				require.NotEqual(m.tb, m.rev, m.releasing, "2: the release deletes it")
				m.deleting[m.rev], m.gone[m.rev] = true, true
			}
		})
	}
	m.at(func(s *slot) {
		if s.endCleanup(err) {
			m.cleanups--
		}
		m.orphan = s.orphaned || s.cleanups > 0
	})
}

func (m *slotModel) end() {
	if m.releasing > 0 {
		m.released(true)
	}
	for m.waiting > 0 {
		m.exit(true)
	}
	for m.cleanups > 0 {
		m.clean(false)
	}
	m.at(func(s *slot) { forgetUpTo(s, m.rev) })
	require.Empty(m.tb, m.slots.of, "5")
}

func TestTryLockWantsNoTicketThatIsNotGranted(t *testing.T) {
	s := &slots{of: map[string]*slot{}}
	late := ticket{"name/1", 5}
	s.at("name/1", func(s *slot) {
		s.users++
		require.True(t, s.markDeletingIfUnwanted(late), "who tries waits with nothing")
		require.Nil(t, s.grant(late))
	})
	require.Len(t, s.of, 1, "a late grant must still be refused")
	s.at("name/1", func(s *slot) {
		require.Nil(t, s.grant(late))
		s.users--
	})
	require.Empty(t, s.of)
}

// A ticket that a newer one of the same key has outlived is gone.
func TestNoOlderTicketIsGranted(t *testing.T) {
	s := &slot{}
	first := s.grant(ticket{"name/1", 5})
	require.Same(t, first, s.grant(ticket{"name/1", 5}), "all handles share a grant")
	second := s.grant(ticket{"name/1", 7})
	require.True(t, first.over.Load())
	require.False(t, second.over.Load())
	require.Nil(t, s.grant(ticket{"name/1", 5}))
}

// The release of an old ticket, which may come late, takes nothing back.
func TestTheNewestDeletionCounts(t *testing.T) {
	s := &slot{}
	s.markDeleting(ticket{"name/1", 7})
	s.markDeleting(ticket{"name/1", 5})
	require.Nil(t, s.grant(ticket{"name/1", 6}))
	require.NotNil(t, s.grant(ticket{"name/1", 8}))
}

// Sessions on one lease and one client share what they know, until none is left.
func TestSessionsOnOneLeaseShareTheirSlots(t *testing.T) {
	client := &v3.Client{}
	p := stateOf(client).slotsOf(1)
	runtime.GC()
	require.Same(t, p, stateOf(client).slotsOf(1), "they are still in use")
	require.NotSame(t, p, stateOf(client).slotsOf(2))
	require.NotSame(t, p, stateOf(&v3.Client{}).slotsOf(1))
	runtime.KeepAlive(p)
	etcdtest.Eventually(t, func() bool {
		runtime.GC()
		registry.mu.Lock()
		defer registry.mu.Unlock()
		return registry.of.Load(weak.Make(client)) == nil
	}, "they are forgotten")
	runtime.KeepAlive(client)
}

// A process that was stopped looks at a context before any timer or goroutine of its own has
// run. The first look says that the ownership is over: its deadline has passed, or another
// handle has released the ticket.
func TestOwnershipContextsLookAtTheClock(t *testing.T) {
	for how, end := range map[string]func(l *lease, g *grant){
		"the deadline": func(l *lease, _ *grant) {
			l.clock.mu.Lock()
			defer l.clock.mu.Unlock()
			l.clock.deadline = time.Now()
		},
		"the grant": func(_ *lease, g *grant) { g.setOver() },
	} {
		t.Run(how, func(t *testing.T) {
			ctx, cancel := context.WithCancelCause(t.Context())
			client := v3.NewCtxClient(t.Context())
			l := &lease{client: client, state: stateOf(client), sessionState: sessionState{done: make(chan struct{}), end: cancel}}
			l.ctx = &clockContext{ctx, l.expire}
			l.lost, l.setLost = context.WithCancelCause(t.Context())
			l.clock.deadline, l.clock.timer = time.Now().Add(time.Hour), time.NewTimer(time.Hour)
			l.closed = true // nothing watches
			l.caller.Client, l.caller.Patience = l.state.conn, time.Hour
			o := &ownership{queue: newQueue(&Session{ctx: l.ctx, lease: l, slots: &slots{of: map[string]*slot{}}}, "name"), released: ErrLockReleased}
			acquire := func(context.Context) (*hold, error) {
				o.resume("name/1", 1)
				return o.held, nil
			}
			_ = o.doWith(t.Context(), acquire, func(work context.Context) error {
				owned := o.context()
				require.NoError(t, owned.Err())
				require.NoError(t, work.Err())
				end(l, o.held.grant)
				require.Error(t, work.Err())
				require.ErrorIs(t, context.Cause(work), ErrSessionExpired)
				require.Error(t, owned.Err())
				require.ErrorIs(t, context.Cause(owned), ErrSessionExpired)
				l.finish(leaseGone) // so that the release makes no call
				return nil
			})
		})
	}
}
