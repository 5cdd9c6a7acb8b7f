package api_test

import (
	"context"
	"runtime"
	"testing"
	"time"
	"weak"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// slowToClose holds up the client's Close, which has ended the client's context by then, but not its connection.
type slowToClose struct {
	clientv3.Watcher
	meanwhile func()
}

func (w slowToClose) Close() error {
	w.meanwhile()
	return w.Watcher.Close()
}

func TestClosedClient_RevokesNothing(t *testing.T) {
	t.Parallel()
	for _, signalMeanwhile := range []bool{false, true} {
		virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
			t := b.T()
			running, signal := context.WithCancel(t.Context())
			defer signal()
			c, _ := b.ClientWithContext(running, "client")
			outside, _ := b.Client("outside")
			locks := concurrency.NewLocks(c)
			lent, err := locks.Session(t.Context())
			require.NoError(t, err)
			own := session(t, c, concurrency.WithContext(t.Context()))

			watcher := c.Watcher
			c.Watcher = slowToClose{watcher, func() {
				require.ErrorIs(t, locks.Health(), concurrency.ErrClientClosed)
				if signalMeanwhile {
					signal()
				}
				require.Equal(t, context.Canceled, own.Close())
				require.Equal(t, context.Canceled, locks.Close(t.Context()))
			}}
			c.Close()
			c.Watcher = watcher
			require.True(t, lives(t, outside, own.Lease()))
			require.True(t, lives(t, outside, lent.Lease()))
		})
	}
}

func TestClosedClient_IsNotKeptByItsLocks(t *testing.T) {
	t.Parallel()
	for name, used := range map[string]bool{"used": true, "unused": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			cfg := etcdtest.ClientConfig(server(t).Endpoints()...)
			cfg.Context = t.Context()
			c, err := clientv3.New(cfg)
			require.NoError(t, err)
			locks := concurrency.NewLocks(c)
			if used {
				s, err := locks.Session(t.Context())
				require.NoError(t, err)
				revokedAtEnd(t, client(t), s.Lease())
				c.Watcher = slowToClose{c.Watcher, func() {
					<-s.Done()
					etcdtest.Settle() // the Locks sees the client closed before its connection is
				}}
			}
			c.Close()
			closed := weak.Make(c)
			etcdtest.Eventually(t, func() bool { runtime.GC(); return closed.Value() == nil }, "the client is collected")
		})
	}
}

func TestClosedClient_ItsKeysAreNobodys(t *testing.T) {
	t.Parallel()
	for name, end := range map[string]func(s *concurrency.Session, signal func()){
		"at once":          func(*concurrency.Session, func()) {},
		"after the signal": func(_ *concurrency.Session, signal func()) { signal() },
		"after Orphan":     func(s *concurrency.Session, _ func()) { s.Orphan() },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
				t := b.T()
				running, signal := context.WithCancel(t.Context())
				defer signal()
				former, _ := b.ClientWithContext(running, "former")
				before := session(t, former)
				require.NoError(t, concurrency.NewRWMutex(before, "config").RLock(t.Context()))
				end(before, signal)
				b.Sleep(time.Second)
				former.Close()

				c, _ := b.Client("client")
				after := session(t, c, concurrency.WithLease(before.Lease()))
				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
				defer cancel()
				require.NoError(t, concurrency.NewRWMutex(after, "config").Lock(ctx))
			})
		})
	}
}
