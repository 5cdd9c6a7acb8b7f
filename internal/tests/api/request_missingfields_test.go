package api_test

import (
	"context"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
	"example.com/etcd/concurrency/internal/tests/library"
)

// Test doubles leave out what upstream's package doesn't read. So these tests run with both packages.
func eachLibrary(t *testing.T, test func(t *testing.T, b *virtual.Bubble, lib library.Library)) {
	t.Parallel()
	for _, lib := range []library.Library{library.Upstream, library.Here} {
		t.Run(lib.Name, func(t *testing.T) {
			virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) { test(b.T(), b, lib) })
		})
	}
}

func sessionOf(t *testing.T, lib library.Library, c *clientv3.Client, id clientv3.LeaseID) library.Session {
	t.Helper()
	s, err := lib.Open(c, library.SessionOptions{Lease: id})
	require.NoError(t, err)
	t.Cleanup(func() { s.Close() })
	return s
}

// headlessWatcher is a Watcher whose responses have no header.
type headlessWatcher struct{ clientv3.Watcher }

func (w headlessWatcher) Watch(ctx context.Context, key string, opts ...clientv3.OpOption) clientv3.WatchChan {
	from, to := w.Watcher.Watch(ctx, key, opts...), make(chan clientv3.WatchResponse)
	go func() {
		defer close(to)
		for resp := range from {
			select {
			case to <- clientv3.WatchResponse{Events: resp.Events, Created: resp.Created, Canceled: resp.Canceled}:
			case <-ctx.Done():
			}
		}
	}()
	return to
}

func TestMissingFields_HeaderOfAWatch(t *testing.T) {
	eachLibrary(t, func(t *testing.T, b *virtual.Bubble, lib library.Library) {
		c, _ := b.Client("client")
		c.Watcher = headlessWatcher{c.Watcher}
		first, second := sessionOf(t, lib, c, 0).NewMutex("lock"), sessionOf(t, lib, c, 0).NewMutex("lock")
		require.NoError(t, first.Lock(t.Context()))
		call := startBlocked(t, t.Context(), second.Lock)
		require.NoError(t, first.Unlock(t.Context()))
		require.NoError(t, promptly(t, call))
	})
}

// withoutHeaders removes the headers of transactions, and if ofReads is set, also those of reads.
func withoutHeaders(ofReads bool) grpc.DialOption {
	return grpc.WithChainUnaryInterceptor(func(
		ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
	) error {
		err := invoke(ctx, method, req, reply, cc, opts...)
		reads := []*pb.RangeResponse{}
		switch resp := reply.(type) {
		case *pb.RangeResponse:
			reads = append(reads, resp)
		case *pb.TxnResponse:
			resp.Header = nil
			for _, op := range resp.Responses {
				reads = append(reads, op.GetResponseRange())
			}
		}
		for _, read := range reads {
			if ofReads && read != nil {
				read.Header = nil
			}
		}
		return err
	})
}

func TestMissingFields_HeaderOfATransaction(t *testing.T) {
	eachLibrary(t, func(t *testing.T, b *virtual.Bubble, lib library.Library) {
		ctx := t.Context()
		for level := range concurrency.ReadCommitted + 1 {
			// Only a snapshot needs the revision of a read.
			c, _ := b.Client(fmt.Sprint("client", int(level)), withoutHeaders(level > concurrency.Serializable))
			o := library.TxnOptions{Level: int(level), Prefetch: []string{"a", "b"}}
			attempts := 0
			_, err := lib.Transact(c, func(stm library.STM) (err error) {
				stm.Put("a", stm.Get("a")+stm.Get("c"))
				stm.Put("written", "")
				if attempts++; attempts == 1 {
					_, err = c.Put(ctx, "a", "conflict")
				}
				return err
			}, o)
			require.NoError(t, err)
			require.Equal(t, level == concurrency.ReadCommitted, attempts == 1)
			_, err = lib.Transact(c, func(library.STM) error { return nil }, o)
			require.NoError(t, err)
		}
	})
}

// Without a revision, the call knows that it has put a key, but has no ticket by which to delete it.
func TestMissingFields_RevisionOfAJoinThatIsCanceledLeavesNoKey(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t := b.T()
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		c, _ := b.Client("client", grpc.WithChainUnaryInterceptor(func(
			rpcCtx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
		) error {
			err := invoke(rpcCtx, method, req, reply, cc, opts...)
			if resp, ok := reply.(*pb.TxnResponse); ok && err == nil {
				resp.Header = &pb.ResponseHeader{}
				cancel()
			}
			return err
		}))

		require.Equal(t, context.Canceled, concurrency.NewMutex(session(t, c), "lock").Lock(ctx))
		etcdtest.Settle()
		require.Empty(t, etcdtest.Keys(t, c, "lock/"))
	})
}

// sparseLease forwards what upstream's package calls, and grants leases without a header. Its TimeToLive is timeToLive.
type sparseLease struct {
	clientv3.Lease
	timeToLive func() *clientv3.LeaseTimeToLiveResponse
}

func (l sparseLease) Grant(ctx context.Context, ttl int64) (*clientv3.LeaseGrantResponse, error) {
	resp, err := l.Lease.Grant(ctx, ttl)
	if err != nil {
		return nil, err
	}
	return &clientv3.LeaseGrantResponse{ID: resp.ID}, nil
}

func (l sparseLease) TimeToLive(context.Context, clientv3.LeaseID, ...clientv3.LeaseOption) (*clientv3.LeaseTimeToLiveResponse, error) {
	return l.timeToLive(), nil
}

func TestMissingFields_GrantedTTL(t *testing.T) {
	eachLibrary(t, func(t *testing.T, b *virtual.Bubble, lib library.Library) {
		c, _ := b.Client("client")
		c.Lease = sparseLease{c.Lease, func() *clientv3.LeaseTimeToLiveResponse { return &clientv3.LeaseTimeToLiveResponse{TTL: 5} }}
		require.NoError(t, sessionOf(t, lib, c, granted(t, c, 10)).NewMutex("lock").Lock(t.Context()))
	})
}

func TestMissingFields_NoTimeToLive(t *testing.T) {
	eachLibrary(t, func(t *testing.T, b *virtual.Bubble, lib library.Library) {
		c, _ := b.Client("client")
		c.Lease = sparseLease{c.Lease, func() *clientv3.LeaseTimeToLiveResponse { return nil }}
		require.NoError(t, sessionOf(t, lib, c, 0).NewMutex("lock").Lock(t.Context()))
		call := startBlocked(t, t.Context(), sessionOf(t, lib, c, 0).NewMutex("lock").Lock)
		etcdtest.WaitKeys(t, c, "lock/", 2)
		_, err := c.Delete(t.Context(), "lock/", clientv3.WithPrefix())
		require.NoError(t, err)
		require.Equal(t, lib.ErrSessionExpired, promptly(t, call))
	})
}
