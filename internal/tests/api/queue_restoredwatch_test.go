package api_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// A wrapped Watcher resumes its watch on a store that has never had the waiter's key.
func TestRestoredWatch_BehindAWrapper(t *testing.T) {
	t.Parallel()
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, c, _ := remote(b)
		c.Watcher = struct{ clientv3.Watcher }{c.Watcher}
		outside, _ := b.Client("outside")
		waiter, holder := lockOf(session(t, c), "lock"), lockOf(session(t, outside), "lock")
		newcomer := lockOf(session(t, outside), "lock")
		require.NoError(t, holder.take(t.Context()))
		restore := backUp(b)
		waits := startBlocked(t, t.Context(), waiter.take)
		b.Sleep(time.Second)

		restore()
		next := startBlocked(t, t.Context(), newcomer.take)
		b.Sleep(2 * time.Second)
		require.NoError(t, holder.giveBack(t.Context()))
		require.NoError(t, next.Wait(t))
		require.ErrorIs(t, waits.Wait(t), concurrency.ErrSessionExpired)
	})
}

// restoringStream is a watch stream behind a proxy that has moved it to a restored store. That has never had the waiter's key,
// and its headers differ.
type restoringStream struct {
	grpc.ClientStream
	change func(*pb.ResponseHeader)
}

func (s restoringStream) RecvMsg(m any) error {
	err := s.ClientStream.RecvMsg(m)
	if resp, ok := m.(*pb.WatchResponse); ok && len(resp.Events) > 0 {
		s.change(resp.Header)
		resp.Events = resp.Events[:1]
	}
	return err
}

func TestRestoredWatch_BehindAProxy(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(*pb.ResponseHeader){
		"term":    func(h *pb.ResponseHeader) { h.RaftTerm++ },
		"cluster": func(h *pb.ResponseHeader) { h.ClusterId++ },
	} {
		t.Run(name, func(t *testing.T) {
			virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
				t := b.T()
				c, _ := b.Client("waiter", grpc.WithChainStreamInterceptor(func(
					ctx context.Context, d *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer, opts ...grpc.CallOption,
				) (grpc.ClientStream, error) {
					stream, err := open(ctx, d, cc, method, opts...)
					return restoringStream{stream, change}, err
				}))
				outside, _ := b.Client("outside")
				_, err := outside.Put(t.Context(), "lock/0", "")
				require.NoError(t, err)
				waits := startBlocked(t, t.Context(), lockOf(session(t, c), "lock").take)
				b.Sleep(time.Second)
				etcdtest.WaitKeys(t, outside, "lock/", 2)

				_, err = outside.Delete(t.Context(), "lock/", clientv3.WithPrefix())
				require.NoError(t, err)
				require.ErrorIs(t, waits.Wait(t), concurrency.ErrSessionExpired)
			})
		})
	}
}
