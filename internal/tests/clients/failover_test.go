//go:build check

package clients

import (
	"context"
	"io"
	"net"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/failover"
)

// relay is an endpoint of a server that can stop responding while its connections stay open.
type relay struct {
	net.Listener
	frozen atomic.Bool
}

func newRelay(t *testing.T, s *server) *relay {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { l.Close() })
	r := &relay{Listener: l}
	go func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			go r.serve(conn, strings.TrimPrefix(s.clientURL, "http://"))
		}
	}()
	return r
}

func (r *relay) serve(client net.Conn, target string) {
	defer client.Close()
	server, err := net.Dial("tcp", target)
	if err != nil {
		return
	}
	defer server.Close()
	go io.Copy(unlessFrozen{client, r}, server)
	io.Copy(unlessFrozen{server, r}, client)
}

type unlessFrozen struct {
	to    io.Writer
	relay *relay
}

func (w unlessFrozen) Write(p []byte) (int, error) {
	if w.relay.frozen.Load() {
		return len(p), nil
	}
	return w.to.Write(p)
}

func TestFailover_LeavesAFrozenEndpoint(t *testing.T) {
	eachClient(t, func(t *testing.T, f fixture) {
		first, second := newRelay(t, f.server), newRelay(t, f.server)
		client, err := clientv3.New(clientv3.Config{
			Endpoints: []string{first.Addr().String()}, DialOptions: failover.DialOptions(), Logger: zap.NewNop(),
		})
		require.NoError(t, err)
		defer client.Close()
		locks := concurrency.NewLocks(client)
		defer locks.Close(f.ctx)
		events := client.Watch(f.ctx, "data", clientv3.WithCreatedNotify())
		require.True(t, (<-events).Created)

		first.frozen.Store(true)
		client.SetEndpoints(first.Addr().String(), second.Addr().String())
		for range 4 { // without the options, every second write would wait for ever
			require.NoError(t, locks.Do(f.ctx, "lock", func(ctx context.Context, _ *concurrency.Held) error {
				_, err := client.Put(ctx, "data", "")
				return err
			}))
			require.Len(t, (<-events).Events, 1)
		}
	})
}
