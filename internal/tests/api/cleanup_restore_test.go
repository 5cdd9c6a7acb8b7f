package api_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"

	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// Another handle finds the ticket of a release that is in flight. After a restore without a bump, the next join gets the
// revision of that ticket, and then the release arrives.
func TestCleanup_OvertakenReleaseFreesNoLockAfterARestore(t *testing.T) {
	t.Parallel()
	for name, overtake := range map[string]func(*testing.T, *lockTest, holder){
		"the other handle deletes the ticket": func(t *testing.T, _ *lockTest, quick holder) {
			require.NoError(t, quick.take(t.Context()))
			require.NoError(t, quick.giveBack(t.Context()))
		},
		"the other handle fails to, and gives up": func(t *testing.T, l *lockTest, quick holder) {
			l.faults.After(fault.Txn, 1, func(error) { l.deny(fault.Txn) })
			require.Error(t, quick.take(t.Context()))
		},
	} {
		t.Run(name, func(t *testing.T) {
			virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
				t, l := b.T(), lockTestIn(b, "lock")
				restore := backUp(b)
				slow, quick := leadershipOf(l.session, l.name), leadershipOf(l.session, l.name)
				require.NoError(t, slow.take(t.Context()))
				deletion := l.faults.Hold(fault.Txn, 1)
				release := startBlocked(t, t.Context(), slow.giveBack)
				overtake(t, l, quick)

				restore()
				require.NoError(t, quick.take(t.Context()))
				etcdtest.RequireBlocked(t, release)
				deletion.Open()
				require.NoError(t, release.Wait(t))
				require.True(t, l.isTrue(t, quick.owns()))
			})
		})
	}
}

// holdAfterABackup makes l.mutex hold the lock. The function that it returns restores a backup with an older ticket of
// the same key. No call knows of that ticket, so only the sweeper can delete it.
func (l *lockTest) holdAfterABackup(b *virtual.Bubble) (restore func()) {
	t := b.T()
	require.NoError(t, l.mutex.Lock(t.Context()))
	restore = backUp(b)
	require.NoError(t, l.mutex.Unlock(t.Context()))
	require.NoError(t, l.mutex.Lock(t.Context()))
	return restore
}

// requireSwept requires that the keys of the session go within the longest pause between two reads of the sweeper.
func (l *lockTest) requireSwept(t *testing.T) {
	t.Helper()
	time.Sleep(17 * time.Minute)
	require.Empty(t, l.sessionKeys(t))
	require.NoError(t, l.session.Ctx().Err(), "the key must go without the lease")
}

func TestSweeper_FindsARestoredTicketAfterARefusedRead(t *testing.T) {
	t.Parallel()
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, l := b.T(), lockTestIn(b, "lock")
		l.holdAfterABackup(b)()

		l.faults.Refuse(fault.Get, 1, codes.ResourceExhausted, "rate limit")
		require.NoError(t, l.mutex.Unlock(t.Context()))
		require.NotEmpty(t, l.sessionKeys(t))
		l.requireSwept(t)
	})
}

// An eviction has the key read. etcd serves that read before the restore, but its response comes after the next release.
func TestSweeper_FindsARestoredTicketAfterAnOutdatedRead(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		late     time.Duration // from the release to the response
		refusals int           // of the reads that follow
	}{
		"the next read is planned":          {},
		"the next read is due, and refused": {late: time.Second, refusals: 1},
	} {
		t.Run(name, func(t *testing.T) {
			virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
				t, l := b.T(), lockTestIn(b, "lock")
				restore := l.holdAfterABackup(b)
				read := l.faults.HoldAnswer(fault.Get, 1)
				l.delete(t, l.mutex.Key())
				require.NoError(t, l.mutex.Unlock(t.Context()))
				requireClosed(t, read.Reached(), "the read")

				require.NoError(t, l.mutex.Lock(t.Context()))
				restore()
				require.NoError(t, l.mutex.Unlock(t.Context()))
				b.Sleep(tc.late)
				require.NotEmpty(t, l.sessionKeys(t))
				l.faults.Refuse(fault.Get, tc.refusals, codes.ResourceExhausted, "rate limit")
				read.Open()
				l.requireSwept(t)
			})
		})
	}
}
