package api_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// sleeper is something that relies on a watch.
type sleeper func(t *testing.T, s, other *concurrency.Session) (sleep func() error)

// sleepers create keys below "x", and return a call that blocks until those of the other session
// are deleted, or their own if they hold a lock.
var sleepers = map[string]sleeper{
	"Holder": func(t *testing.T, s, _ *concurrency.Session) func() error {
		m := concurrency.NewMutex(s, "x")
		require.NoError(t, m.Lock(t.Context()))
		return func() error { <-m.Ctx().Done(); return nil }
	},
	"Waiter":    behindKeys(1, func(s *concurrency.Session) error { return concurrency.NewMutex(s, "x").Lock(s.Ctx()) }),
	"FarWaiter": behindKeys(30, func(s *concurrency.Session) error { return concurrency.NewMutex(s, "x").Lock(s.Ctx()) }),
	"Reader":    behindKeys(1, func(s *concurrency.Session) error { return concurrency.NewRWMutex(s, "x").RLock(s.Ctx()) }),
	"Permit": behindKeys(1, func(s *concurrency.Session) error {
		return concurrency.NewSemaphore(s, "x", 3).Acquire(s.Ctx())
	}),
	"Barrier": behindKeys(1, func(s *concurrency.Session) error {
		return concurrency.NewBarrier(s.Client(), "x/0").Wait(s.Ctx())
	}),
	"Observer": behindKeys(1, func(s *concurrency.Session) error {
		for leader, err := range concurrency.LeadersOf(s.Ctx(), s.Client(), "x") {
			if leader.Vacant() {
				return err
			}
		}
		return errors.New("the loop has ended without an error")
	}),
	"Retry": behindKeys(3, func(s *concurrency.Session) error {
		_, err := concurrency.NewSTM(s.Client(), func(stm concurrency.STM) error {
			if len(stm.Range("x/", "x0")) > 0 {
				stm.Retry()
			}
			return nil
		})
		return err
	}),
	"Leave": func(t *testing.T, s, other *concurrency.Session) func() error {
		d := concurrency.NewDoubleBarrier(s, "x", 2)
		entered := etcdtest.Go(func() error { return d.Enter(t.Context()) })
		require.NoError(t, concurrency.NewDoubleBarrier(other, "x", 2).Enter(t.Context()))
		require.NoError(t, entered.Wait(t))
		return func() error { return d.Leave(t.Context()) }
	},
}

func behindKeys(n int, sleep func(*concurrency.Session) error) sleeper {
	return func(t *testing.T, s, other *concurrency.Session) func() error {
		for i := range n {
			_, err := other.Client().Put(t.Context(), fmt.Sprint("x/", i), "")
			require.NoError(t, err)
		}
		return func() error { return sleep(s) }
	}
}

// lossyWatcher delivers no events, but creates watches as usual.
type lossyWatcher struct{ clientv3.Watcher }

func (w lossyWatcher) Watch(ctx context.Context, key string, opts ...clientv3.OpOption) clientv3.WatchChan {
	return w.Watcher.Watch(ctx, key, append(opts, clientv3.WithFilterPut(), clientv3.WithFilterDelete())...)
}

func TestStaleness_LostEvents(t *testing.T) {
	for name, prepare := range sleepers {
		t.Run(name, func(t *testing.T) {
			virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
				t, c, _ := remote(b)
				outside, _ := b.Client("outside")
				c.Watcher = lossyWatcher{c.Watcher}
				sleep := prepare(t, session(t, c, concurrency.WithTTL(20)), session(t, outside))
				keys := etcdtest.Keys(t, outside, "x/")
				call := etcdtest.Go(sleep)
				b.Sleep(45 * time.Second)
				etcdtest.RequireBlocked(t, call)
				for _, kv := range keys {
					_, err := outside.Delete(t.Context(), string(kv.Key))
					require.NoError(t, err)
				}
				b.Sleep(31 * time.Second)
				require.False(t, call.Running())
				require.NoError(t, call.Err())
			})
		})
	}
}

// backUp copies the server's data directory. The function that it returns restarts the server on the copy.
func backUp(b *virtual.Bubble) (restore func()) {
	t, server := b.T(), b.Server()
	data, backup := server.Etcd().Cfg.DataDir, t.TempDir()
	replace := func(to, from string) {
		server.Stop()
		require.NoError(t, os.RemoveAll(to))
		require.NoError(t, os.CopyFS(to, os.DirFS(from)))
		require.NoError(t, server.Start())
	}
	replace(backup, data)
	return func() { replace(data, backup) }
}

// The backup has the leases, but no keys. With a replaced Watcher the lost connection goes unnoticed.
func TestStaleness_RestoredBackup(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		wrapped bool
		writes  int // after the restore, before the clients are back
		within  time.Duration
	}{
		"Behind":           {false, 1, 5 * time.Second},
		"Overtaken":        {false, 60, 5 * time.Second},
		"WrappedBehind":    {true, 1, 35 * time.Second},
		"WrappedOvertaken": {true, 60, 35 * time.Second},
	} {
		for kind, prepare := range sleepers {
			t.Run(name+"/"+kind, func(t *testing.T) {
				virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
					t, c, network := remote(b)
					outside, _ := b.Client("outside")
					if tc.wrapped {
						counted(t, c)
					}
					write := func(n int) {
						for range n {
							_, err := outside.Put(t.Context(), "noise", "")
							require.NoError(t, err)
						}
					}
					s, other := session(t, c), session(t, outside)
					restore := backUp(b)
					write(10)
					call := etcdtest.Go(prepare(t, s, other))
					b.Sleep(time.Second)
					etcdtest.RequireBlocked(t, call)
					network.Stall(4 * time.Second)
					restore()
					write(tc.writes)
					b.Sleep(tc.within)
					require.False(t, call.Running())
					require.NoError(t, s.Ctx().Err())
					if slices.Contains([]string{"Waiter", "FarWaiter", "Reader", "Permit"}, kind) {
						require.ErrorIs(t, call.Err(), concurrency.ErrSessionExpired, "its own key is gone")
					} else {
						require.NoError(t, call.Err())
					}
				})
			})
		}
	}
}

func TestStaleness_AuditsFitALowLimitOfOperations(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		const limit, locks = 4, 10
		p := s.process("process")
		held := holdMany(t, p.Locks, 0, locks)
		s.Sleep(time.Second)

		var audited atomic.Int64
		p.setGateway(func(_ context.Context, txn *pb.TxnRequest) error {
			if len(txn.Success) > limit {
				return rpctypes.ErrGRPCTooManyOps
			}
			audited.Add(int64(len(txn.Success)))
			return nil
		})
		s.Sleep(40 * time.Second) // one audit
		require.EqualValues(t, locks, audited.Load())
		for _, h := range held {
			require.NoError(t, h.Ctx().Err())
		}
	})
}

// An audit finds the keys ahead gone, but a restore brings them back before the waiter has read them.
func TestStaleness_AuditsGoOnAfterARestoreHasRefutedOne(t *testing.T) {
	t.Parallel()
	for _, kind := range []string{"Waiter", "FarWaiter", "Reader", "Permit"} {
		t.Run(kind, func(t *testing.T) {
			virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
				t, c, _, faults := interceptedRemote(b)
				outside, _ := b.Client("outside")
				c.Watcher = lossyWatcher{c.Watcher}
				call := etcdtest.Go(sleepers[kind](t, session(t, c, concurrency.WithTTL(40)), session(t, outside)))
				leave := func() {
					keys := etcdtest.Keys(t, outside, "x/")
					for _, kv := range keys[:len(keys)-1] {
						_, err := outside.Delete(t.Context(), string(kv.Key))
						require.NoError(t, err)
					}
				}
				b.Sleep(searchTime / 2)
				restore := backUp(b)

				audit := faults.HoldAnswer(fault.Txn, 1)
				leave()
				requireClosed(t, audit.Reached(), "the audit")
				restore()
				audit.Open()
				b.Sleep(searchTime)
				etcdtest.RequireBlocked(t, call)

				leave()
				require.NoError(t, call.Wait(t))
			})
		})
	}
}
