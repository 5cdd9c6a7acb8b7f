package api_test

import (
	"context"
	"reflect"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

func structLiteral(owner *clientv3.Client) *clientv3.Client {
	return &clientv3.Client{KV: owner.KV, Lease: owner.Lease, Watcher: owner.Watcher}
}

func TestStructLiteral_IsAClient(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, owner, network := remote(b)
		c := structLiteral(owner)
		s := session(t, c, concurrency.WithTTL(shortTTL))
		locker := concurrency.NewLocker(s, "name")
		locker.Lock()
		locks := concurrency.NewLocks(c, concurrency.WithTTL(shortTTL))
		waiting := etcdtest.Go(func() error {
			return locks.Do(t.Context(), "name", func(context.Context, *concurrency.Held) error { return nil })
		})
		survives(t, s, 2)
		locker.Unlock()
		require.NoError(t, waiting.Wait(t))

		network.Stall(time.Minute) // the errors of an outage name the endpoints
		opening := etcdtest.Go(func() error {
			_, err := concurrency.NewSession(c, concurrency.WithTTL(shortTTL))
			return err
		})
		b.Sleep(2 * shortTTL * time.Second)
		require.ErrorIs(t, locks.Health(), concurrency.ErrUnavailable)
		b.Sleep(time.Minute)
		require.NoError(t, opening.Wait(t))
		require.NoError(t, locks.Close(t.Context()))
	})
}

func TestClient_ReplacedInPlace(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, original, _ := remote(b)
		fresh, _ := b.Client("fresh")
		c := new(clientv3.Client)
		become := func(other *clientv3.Client) { reflect.ValueOf(c).Elem().Set(reflect.ValueOf(other).Elem()) } // vet refuses *c = *other
		become(original)
		old := session(t, c)
		c.Close()
		etcdtest.Settle()
		become(fresh)
		require.NoError(t, concurrency.NewMutex(session(t, c), "name").Lock(t.Context()))
		require.Equal(t, concurrency.ErrClientClosed, context.Cause(old.Ctx()))
	})
}

func TestClient_ForwardsToOneThatIsReplaced(t *testing.T) {
	t.Parallel()
	inVirtualTime(t, func(t *testing.T) {
		former, _ := countingClient(t, connectionConfig(t))
		next := client(t)
		forwarder := &struct{ clientv3.KV }{former}
		c := &clientv3.Client{KV: forwarder, Lease: struct{ clientv3.Lease }{next}}
		session(t, c) // keeps what the library knows about c

		require.NoError(t, former.Close())
		_, err := concurrency.NewSTM(c, func(stm concurrency.STM) error { stm.Get("x"); return nil })
		require.ErrorContains(t, err, "connection is closing")

		forwarder.KV = next
		_, err = concurrency.NewSTM(c, write([]string{"x"}))
		require.NoError(t, err)
		require.Len(t, etcdtest.Keys(t, next, "x"), 1)
	})
}

func TestClosedConnection_CallsFail(t *testing.T) {
	t.Parallel()
	for kind, build := range map[string]func(t *testing.T, owner *clientv3.Client) *clientv3.Client{
		"its own":  func(_ *testing.T, owner *clientv3.Client) *clientv3.Client { return owner },
		"borrowed": func(_ *testing.T, owner *clientv3.Client) *clientv3.Client { return structLiteral(owner) },
		"dialed by the program": func(t *testing.T, owner *clientv3.Client) *clientv3.Client {
			c, conn := clientv3.NewCtxClient(context.Background()), owner.ActiveConnection()
			c.KV = clientv3.NewKVFromKVClient(pb.NewKVClient(conn), c)
			c.Watcher = clientv3.NewWatchFromWatchClient(pb.NewWatchClient(conn), c)
			c.Lease = clientv3.NewLeaseFromLeaseClient(pb.NewLeaseClient(conn), c, time.Second)
			t.Cleanup(func() { c.Close() })
			return c
		},
	} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			// etcd's client would retry what is sent through it a hundred times.
			cfg := etcdtest.ClientConfig(server(t).Endpoints()...)
			cfg.MaxUnaryRetries = 1
			owner, err := clientv3.New(cfg)
			require.NoError(t, err)
			t.Cleanup(func() { owner.Close() })
			c, ctx, name := build(t, owner), t.Context(), prefix(t)
			s, locks := session(t, c), concurrency.NewLocks(c)
			t.Cleanup(func() { locks.Close(context.Background()) })
			revokedAtEnd(t, client(t), s.Lease())
			require.NoError(t, owner.ActiveConnection().Close())

			for what, call := range map[string]func() error{
				"NewSession": func() error { _, err := concurrency.NewSession(c); return err },
				"Lock":       func() error { return concurrency.NewMutex(s, name).Lock(ctx) },
				"Locks":      func() error { _, err := locks.Acquire(ctx, name); return err },
				"RunLeader":  func() error { return concurrency.RunLeader(ctx, c, name, "", mustNotLead(t)) },
				"Barrier":    func() error { return concurrency.NewBarrier(c, name).Wait(ctx) },
				"LeadersOf": func() (err error) {
					for _, err = range concurrency.LeadersOf(ctx, c, name) {
					}
					return err
				},
			} {
				err := etcdtest.Go(call).Wait(t)
				require.Regexp(t, "connection is closing|context canceled", err, what)
			}
		})
	}
}
