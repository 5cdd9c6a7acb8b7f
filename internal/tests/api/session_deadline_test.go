package api_test

import (
	"context"
	"errors"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

func TestSessionDeadline(t *testing.T) {
	t.Parallel()
	t.Run("the sending of the last answered renewal, plus the TTL", func(t *testing.T) {
		virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
			t, c, _, f := interceptedRemote(b)
			before := time.Now()
			s := session(t, c, concurrency.WithTTL(2))
			first := s.Deadline()
			require.WithinRange(t, first, before.Add(2*time.Second), time.Now().Add(2*time.Second))
			answer := f.HoldAnswer(fault.KeepAliveOnce, 1)
			requireClosed(t, answer.Reached(), "renewed")
			require.Equal(t, first, s.Deadline(), "without an answer")
			sent := time.Now()
			answer.Open()
			etcdtest.Eventually(t, func() bool { return s.Deadline().After(first) }, "with the answer")
			require.True(t, s.Deadline().Before(sent.Add(2*time.Second)))
		})
	})
	t.Run("at which the session ends unless a renewal is answered before", func(t *testing.T) {
		virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
			t, c, n := remote(b)
			s := session(t, c, concurrency.WithTTL(1))
			n.Stall(virtual.Longest)
			requireClosed(t, s.Done(), "the session")
			require.False(t, time.Now().Before(s.Deadline()))
		})
	})
}

func TestSession_FirstDeadline(t *testing.T) {
	t.Parallel()
	c, f := interceptedClient(t)
	var answered time.Time
	f.After(fault.Grant, 1, func(error) { answered = time.Now() })
	s := session(t, c)
	require.False(t, s.Deadline().After(answered.Add(s.TTL())), "the lease counts from earlier")
}

func TestSession_WithSafetyMargin(t *testing.T) {
	t.Parallel()
	t.Run("gives up this much before the lease could end", func(t *testing.T) {
		virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
			t, c, _, f := interceptedRemote(b)
			f.Refuse(fault.KeepAliveOnce, 1000, codes.Unavailable, "away")
			before := time.Now()
			s := session(t, c, concurrency.WithTTL(30), concurrency.WithSafetyMargin(29*time.Second))
			require.WithinRange(t, s.Deadline(), before.Add(time.Second), time.Now().Add(time.Second))
			requireClosed(t, s.Done(), "the session")
			require.False(t, time.Now().Before(s.Deadline()))
			require.Equal(t, concurrency.ErrDeadline, context.Cause(s.Ctx()))
			require.True(t, lives(t, c, s.Lease()))
		})
	})
	t.Run("that of a lease brought along", func(t *testing.T) {
		virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
			t, c, _, f := interceptedRemote(b)
			id := granted(t, c, 8)
			s := session(t, c, concurrency.WithLease(id), concurrency.WithSafetyMargin(2*time.Second))
			etcdtest.Eventually(t, func() bool { return f.Count(fault.KeepAliveOnce) > 3 }, "renewals")
			require.NoError(t, s.Ctx().Err())
		})
	})
}

func TestSession_SafetyMargin(t *testing.T) {
	t.Parallel()
	t.Run("ends the session this much before the lease could end", func(t *testing.T) {
		virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
			t, c, _, f := interceptedRemote(b)
			outside, _ := b.Client("outside")
			f.Refuse(fault.KeepAliveOnce, 1000, codes.Unavailable, "away")
			before := time.Now()
			s := session(t, c, concurrency.WithTTL(6), concurrency.WithSafetyMargin(5*time.Second))
			opened := time.Now()
			require.WithinRange(t, s.Deadline(), before.Add(time.Second), opened.Add(time.Second))
			m := concurrency.NewMutex(s, prefix(t))
			require.NoError(t, m.Lock(t.Context()))
			require.ErrorIs(t, cause(t, m.Ctx()), concurrency.ErrSessionExpired)
			require.False(t, time.Now().Before(s.Deadline()))
			require.Less(t, time.Since(opened), 4*time.Second)
			requireClosed(t, s.Done(), "the session")
			require.True(t, lives(t, outside, s.Lease()), "the lease has the margin left")
			require.NoError(t, s.Close())
			require.False(t, lives(t, outside, s.Lease()), "Close revokes it")
		})
	})
	t.Run("leaves time for renewals", func(t *testing.T) {
		virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
			t, c, _, f := interceptedRemote(b)
			s := session(t, c, concurrency.WithTTL(5), concurrency.WithSafetyMargin(3*time.Second))
			etcdtest.Eventually(t, func() bool { return f.Count(fault.KeepAliveOnce) > 5 }, "renewals for longer than it would live by one")
			require.NoError(t, s.Ctx().Err())
			require.Equal(t, 5*time.Second, s.TTL())
		})
	})
	t.Run("that is negative, or not shorter than the TTL, is an error", func(t *testing.T) {
		t.Parallel()
		c, f := interceptedClient(t)
		for _, opts := range [][]concurrency.SessionOption{
			{concurrency.WithSafetyMargin(-1)},
			{concurrency.WithTTL(2), concurrency.WithSafetyMargin(2 * time.Second)},
			{concurrency.WithTTL(2), concurrency.WithSafetyMargin(time.Hour)},
			{concurrency.WithSafetyMargin(time.Minute), concurrency.WithTTL(0)},
			{concurrency.WithLease(granted(t, c, 60)), concurrency.WithSafetyMargin(-time.Second)},
			{concurrency.WithLease(granted(t, c, 60)), concurrency.WithSafetyMargin(time.Minute)},
		} {
			f.Reset()
			s, err := concurrency.NewSession(c, opts...)
			require.Nil(t, s)
			require.ErrorContains(t, err, "concurrency: ")
			require.ErrorContains(t, err, "margin")
			require.Zero(t, f.Count(fault.Grant), "no lease is left")
			require.Zero(t, f.Count(fault.Revoke), "nor a lease of the caller's taken away")
		}
	})
}

func TestSession_SafetyMarginAndWithLease(t *testing.T) {
	t.Parallel()
	t.Run("counts from what is left of the lease", func(t *testing.T) {
		virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
			t, c, _, f := interceptedRemote(b)
			id := granted(t, c, 30)
			b.Sleep(3 * time.Second)
			f.Refuse(fault.KeepAliveOnce, 1000, codes.Unavailable, "away")
			s := session(t, c, concurrency.WithLease(id), concurrency.WithSafetyMargin(10*time.Second))
			require.Equal(t, 30*time.Second, s.TTL())
			// The server reports whole seconds, rounded down.
			require.WithinRange(t, s.Deadline(), time.Now().Add(15*time.Second), time.Now().Add(17*time.Second))
		})
	})
	t.Run("a lease with less left than the margin is renewed first", func(t *testing.T) {
		virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
			t, c, _, f := interceptedRemote(b)
			id := granted(t, c, 4)
			etcdtest.Eventually(t, func() bool {
				resp, err := c.TimeToLive(t.Context(), id)
				return err == nil && resp.TTL <= 2
			}, "little is left")
			s := session(t, c, concurrency.WithLease(id), concurrency.WithSafetyMargin(2*time.Second))
			require.NotZero(t, f.Count(fault.KeepAliveOnce))
			require.NoError(t, s.Ctx().Err())
			require.Greater(t, time.Until(s.Deadline()), time.Second/2)
			etcdtest.Eventually(t, func() bool { return f.Count(fault.KeepAliveOnce) > 5 }, "more renewals")
			require.NoError(t, s.Ctx().Err())
		})
	})
	t.Run("or else NewSession fails, and leaves the lease", func(t *testing.T) {
		virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
			t, c, _, f := interceptedRemote(b)
			id := granted(t, c, 4)
			etcdtest.Eventually(t, func() bool {
				resp, err := c.TimeToLive(t.Context(), id)
				return err == nil && resp.TTL <= 3
			}, "little is left")
			f.Refuse(fault.KeepAliveOnce, 1000, codes.PermissionDenied, "etcdserver: permission denied")
			_, err := concurrency.NewSession(c, concurrency.WithLease(id), concurrency.WithSafetyMargin(3500*time.Millisecond))
			require.ErrorIs(t, err, rpctypes.ErrPermissionDenied)
			require.ErrorIs(t, err, context.DeadlineExceeded)
			require.Zero(t, f.Count(fault.Revoke))
		})
	})
}

func TestCtx_HasTheCauseOfTheSessionsContext(t *testing.T) {
	eachKind(t, func(t *testing.T, kind func(*concurrency.Session, string) holder) {
		reason := errors.New("enough")
		bound, cancel := context.WithCancelCause(t.Context())
		l, h := taken(t, kind, concurrency.WithContext(bound))
		revokedAtEnd(t, l.outside, l.session.Lease())
		ctx := h.Ctx()
		cancel(reason)
		require.Equal(t, reason, cause(t, ctx))
	})
}

// cutOffs are the ways in which a holder loses its servers.
var cutOffs = []func(*lockTest){
	func(l *lockTest) { l.network.Stall(virtual.Longest) },
	func(l *lockTest) { l.faults.HoldAnswers(fault.KeepAliveOnce) },
	func(l *lockTest) { l.network.Set("refused-Unavailable", 1); l.network.Cut() },
}

// The test looks only at Done, because Err would read the clock.
func TestCtxEndsBeforeARivalIsIn(t *testing.T) {
	t.Parallel()
	for name, listen := range map[string]func(l *lockTest, h holder, cut func()) context.Context{
		"Session": func(l *lockTest, _ holder, cut func()) context.Context {
			cut()
			return l.session.Ctx()
		},
		"Ctx": func(_ *lockTest, h holder, cut func()) context.Context {
			defer cut()
			return h.Ctx()
		},
		"CtxWithoutWatch": func(l *lockTest, h holder, cut func()) context.Context {
			l.faults.Hold(fault.Watch, 1)
			defer cut()
			return h.Ctx()
		},
		"CtxAfterTheCut": func(_ *lockTest, h holder, cut func()) context.Context {
			cut()
			return h.Ctx()
		},
	} {
		t.Run(name, func(t *testing.T) {
			virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
				t, phases := b.T(), b.Rand("phases")
				for i := range 24 {
					kind := []lockKind{mutexKind, electionKind}[i%2]
					l := lockTestIn(b, strconv.Itoa(i), concurrency.WithTTL(2))
					h := kind.handle(l.session, l.name)
					require.NoError(t, h.take(t.Context()))
					rival := startBlocked(t, t.Context(), l.rival(t).Lock)
					ctx := listen(l, h, func() {
						b.Sleep(time.Duration(phases.Int64N(int64(l.session.TTL()))))
						cutOffs[i%len(cutOffs)](l)
					})
					requireClosed(t, ctx.Done(), "the context")
					requireClosed(t, l.session.Done(), "the session")
					require.WithinDuration(t, l.session.Deadline(), time.Now(), 0)
					require.True(t, rival.Running(), "the rival came first")
					require.ErrorIs(t, context.Cause(ctx), concurrency.ErrSessionExpired)
					require.NoError(t, rival.Wait(t))
					l.network.Calm()
				}
			})
		})
	}
}

func isClosed(ch <-chan struct{}) bool {
	select {
	case <-ch:
		return true
	default:
		return false
	}
}
