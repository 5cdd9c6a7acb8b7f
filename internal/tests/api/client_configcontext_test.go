package api_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
)

// signaled returns a client, and a function that cancels its Config.Context as SIGTERM would.
func signaled(t *testing.T) (c *clientv3.Client, signal context.CancelFunc) {
	cfg := etcdtest.ClientConfig(server(t).Endpoints()...)
	cfg.Context, signal = context.WithCancel(context.Background())
	t.Cleanup(signal)
	c, err := clientv3.New(cfg)
	require.NoError(t, err)
	t.Cleanup(func() { c.Close() })
	return c, signal
}

func TestConfigContext_EndsOnlyWhatHasNoContext(t *testing.T) {
	t.Parallel()
	c, signal := signaled(t)
	ctx, name, background := t.Context(), prefix(t), concurrency.WithContext(context.Background())
	without, with := session(t, c), session(t, c, background, concurrency.WithTTL(shortTTL))
	revokedAtEnd(t, client(t), without.Lease())
	holder, waiter := concurrency.NewMutex(without, name), concurrency.NewMutex(with, name)
	leader, locker := concurrency.NewElection(without, name+"-election"), concurrency.NewLocker(with, name+"-locker")
	require.NoError(t, holder.Lock(ctx))
	require.NoError(t, leader.Campaign(ctx, "value"))
	locker.Lock()
	waiting := etcdtest.Go(func() error { return waiter.Lock(ctx) })
	etcdtest.WaitKeys(t, c, name+"/", 2)

	signal()
	require.Equal(t, context.Canceled, cause(t, without.Ctx()))
	_, err := concurrency.NewSession(c)
	require.Equal(t, context.Canceled, err)
	put := func(s concurrency.STM) error { s.Del(name); return nil }
	_, err = concurrency.NewSTM(c, put)
	require.Equal(t, context.Canceled, err)

	_, err = concurrency.NewSTM(c, put, concurrency.WithAbortContext(ctx))
	require.NoError(t, err)
	_, err = concurrency.Inspect(ctx, c, name)
	require.NoError(t, err)
	require.NoError(t, session(t, c, background).Close())
	locker.Unlock()
	require.NoError(t, leader.Resign(ctx))
	require.NoError(t, holder.Unlock(ctx))
	require.NoError(t, waiting.Wait(t))
	etcdtest.WaitKeys(t, c, name, 1)
	before := with.Deadline()
	etcdtest.Eventually(t, func() bool { return with.Deadline().After(before) }, "a renewal")
	require.NoError(t, with.Close())
	etcdtest.WaitKeys(t, c, name, 0)
}

func TestConfigContext_CloseStillEndsEverything(t *testing.T) {
	t.Parallel()
	for _, afterSignal := range []bool{false, true} {
		c, signal := signaled(t)
		other, name := client(t), prefix(t)
		require.NoError(t, concurrency.NewMutex(session(t, other), name).Lock(t.Context()))
		s := session(t, c, concurrency.WithContext(t.Context()))
		revokedAtEnd(t, other, s.Lease())
		waiting := etcdtest.Go(func() error { return concurrency.NewMutex(s, name).Lock(t.Context()) })
		observing := etcdtest.Go(func() (err error) {
			for _, err = range concurrency.LeadersOf(t.Context(), c, name) {
			}
			return err
		})
		etcdtest.WaitKeys(t, other, name+"/", 2)
		if afterSignal {
			signal()
		}
		c.Close()
		require.Equal(t, context.Canceled, waiting.Wait(t))
		require.Equal(t, context.Canceled, observing.Wait(t))
		require.Equal(t, concurrency.ErrClientClosed, cause(t, s.Ctx()))
	}
}

func TestConfigContext_LocksFreesItsNames(t *testing.T) {
	t.Parallel()
	c, signal := signaled(t)
	locks, name := concurrency.NewLocks(c), prefix(t)
	held, err := locks.Acquire(t.Context(), name)
	require.NoError(t, err)
	id := clientv3.LeaseID(etcdtest.WaitKeys(t, c, name+"/", 1)[0].Lease)
	signal()
	require.ErrorIs(t, cause(t, held.Ctx()), concurrency.ErrClosed)
	require.ErrorIs(t, cause(t, held.Ctx()), context.Canceled)
	_, err = locks.Acquire(t.Context(), name)
	require.ErrorIs(t, err, concurrency.ErrClosed)
	require.ErrorIs(t, err, context.Canceled)
	etcdtest.WaitKeys(t, c, name+"/", 1)
	require.NoError(t, held.Release(t.Context()))
	require.NoError(t, locks.Close(t.Context()))
	require.False(t, lives(t, c, id))
}

func TestConfigContext_RunLeaderLeadsUntilItsWorkHasStopped(t *testing.T) {
	t.Parallel()
	c, signal := signaled(t)
	name := prefix(t)
	var id clientv3.LeaseID
	err := concurrency.RunLeader(t.Context(), c, name, "value", func(ctx context.Context, e *concurrency.Election) error {
		id = e.Session().Lease()
		signal()
		<-ctx.Done()
		require.NoError(t, e.Session().Ctx().Err())
		return nil
	})
	require.Equal(t, context.Canceled, err)
	etcdtest.WaitKeys(t, c, name+"/", 0)
	revokedAtEnd(t, c, id) // on a machine that stalls, RunLeader may have given that up
}
