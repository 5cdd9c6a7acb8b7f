package api_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// The context of a holder ends as soon as its key is gone, but Lost follows a round trip later, with the exact cause.
// The holder acts in between.
func TestLost_IsReportedHoweverTheHolderLetsGo(t *testing.T) {
	t.Parallel()
	losses := map[string]func(*testing.T, *lockTest, holder){
		"evicted": func(t *testing.T, l *lockTest, h holder) { l.delete(t, h.Key()) },
		"revoked": func(t *testing.T, l *lockTest, _ holder) { revoke(t, l.outside, l.session) },
	}
	endings := map[string]func(*testing.T, *lockTest, holder){
		"releases":                  func(t *testing.T, _ *lockTest, h holder) { _ = h.giveBack(t.Context()) },
		"releases with its context": func(_ *testing.T, _ *lockTest, h holder) { _ = h.giveBack(h.Ctx()) },
		"loses the response": func(t *testing.T, l *lockTest, h holder) {
			l.faults.LoseAnswer(fault.Txn, 1, nil)
			_ = h.giveBack(t.Context())
		},
		"closes its session": func(_ *testing.T, l *lockTest, _ holder) { _ = l.session.Close() },
		"closes its client":  func(_ *testing.T, l *lockTest, _ holder) { _ = l.client.Close() },
	}

	for loss, lose := range losses {
		for ending, end := range endings {
			t.Run(loss+"/"+ending, func(t *testing.T) {
				t.Parallel()
				eachLock(t, allKinds, func(t *testing.T, l *lockTest, _ holder) {
					r, trace := ends()
					var h holder
					l.session, h = l.kind.open(t, l.client, l.name, trace)
					l.network.SetRoundTrip(virtual.RoundTrip{Min: 10 * time.Millisecond, Max: 10 * time.Millisecond})
					require.NoError(t, h.take(t.Context()))
					held := h.Ctx()
					etcdtest.Settle()

					lose(t, l, h)
					<-held.Done()
					end(t, l, h)
					etcdtest.Settle()

					require.Empty(t, r.of("Released"))
					require.Len(t, r.of("Lost"), 1)
					require.ErrorIs(t, r.one(t, "Lost").line.Err, concurrency.ErrSessionExpired)
				})
			})
		}
	}
}

func TestLost_IsReportedIfOnlyTheReleaseFindsIt(t *testing.T) {
	t.Parallel()
	eachLock(t, allKinds, func(t *testing.T, l *lockTest, _ holder) {
		r, trace := ends()
		_, h := l.kind.open(t, l.client, l.name, trace)
		require.NoError(t, h.take(t.Context()))
		l.delete(t, h.Key())
		l.releaseLost(t, h)
		require.Equal(t, concurrency.ErrKeyDeleted, r.one(t, "Lost").line.Err)
	})
}

// Only the release finds the key gone, and the session is closed while it asks why.
func TestLost_IsReportedIfTheSessionClosesDuringTheRelease(t *testing.T) {
	t.Parallel()
	eachLock(t, handleKinds, func(t *testing.T, l *lockTest, _ holder) {
		r, trace := ends()
		s, h := l.kind.open(t, l.client, l.name, trace)
		require.NoError(t, h.take(t.Context()))
		l.delete(t, h.Key())

		l.faults.Hold(fault.TimeToLive, 1)
		release := startBlocked(t, t.Context(), h.giveBack)
		require.NoError(t, s.Close())
		require.NoError(t, release.Wait(t))
		require.Equal(t, concurrency.ErrKeyDeleted, r.one(t, "Lost").line.Err)
	})
}

// The second release finds that the ticket has ended, but only because of the first.
func TestLost_IsNotReportedForOverlappingReleases(t *testing.T) {
	t.Parallel()
	eachLock(t, reentrantKinds, func(t *testing.T, l *lockTest, _ holder) {
		r, trace := ends()
		_, h := l.kind.open(t, l.client, l.name, trace)
		require.NoError(t, h.take(t.Context()))
		h.Ctx() // watches the key
		etcdtest.Settle()

		response := l.faults.HoldAnswer(fault.Txn, 1)
		first := startBlocked(t, t.Context(), h.giveBack)
		require.Equal(t, context.Canceled, h.giveBack(cancelled()))
		response.Open()
		require.NoError(t, first.Wait(t))

		etcdtest.Settle()
		require.Equal(t, []string{"Released"}, r.names())
	})
}
