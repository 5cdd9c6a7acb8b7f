package api_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
)

// The context keeps its first cause, even if the work looks only after its call was canceled too.
func TestWorkContext_KeepsFirstCause(t *testing.T) {
	t.Parallel()
	for name, loss := range map[string]struct {
		cause error
		lose  func(*testing.T, *lockTest, holder)
	}{
		"Key": {concurrency.ErrKeyDeleted, func(t *testing.T, l *lockTest, h holder) { l.delete(t, h.Key()) }},
		"Session": {concurrency.ErrDeadline, func(_ *testing.T, l *lockTest, _ holder) {
			l.network.Stall(l.session.TTL() + time.Second)
			<-l.session.Done()
		}},
		"Release": {concurrency.ErrLockReleased, func(t *testing.T, _ *lockTest, h holder) {
			require.NoError(t, h.giveBack(t.Context()))
		}},
	} {
		t.Run(name, func(t *testing.T) {
			eachLock(t, kindsNamed("Mutex", "LocalMutex", "Locks"), func(t *testing.T, l *lockTest, h holder) {
				ctx, cancel := context.WithCancel(t.Context())
				require.ErrorIs(t, h.during(ctx, func(ctx context.Context) error {
					loss.lose(t, l, h)
					etcdtest.Settle()
					cancel()
					require.Equal(t, loss.cause, context.Cause(ctx))
					return errWork
				}), errWork)
			})
		})
	}
}
