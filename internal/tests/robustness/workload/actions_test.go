package workload

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// operatorHost is a host for a run without nodes, whose operator has an interceptor.
type operatorHost struct {
	Host
	bubble    *virtual.Bubble
	intercept grpc.UnaryClientInterceptor
}

func (h operatorHost) Connect(name string, _ ...grpc.DialOption) (*clientv3.Client, error) {
	client, _ := h.bubble.Client(name, grpc.WithChainUnaryInterceptor(h.intercept))
	return client, nil
}

func (h operatorHost) Revision() (int64, bool) { return h.bubble.Server().Etcd().KV().Rev(), true }
func (h operatorHost) Delay() time.Duration    { return 0 }

// outageAfterPut returns an interceptor that answers a put with an error or nil, and then refuses all requests for a time.
func outageAfterPut(answer error, length time.Duration) grpc.UnaryClientInterceptor {
	var until time.Time
	return func(
		ctx context.Context, method string, req, reply any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
	) error {
		if time.Now().Before(until) {
			return rpctypes.ErrGRPCTimeout
		}

		err := invoke(ctx, method, req, reply, conn, opts...)
		if _, isPut := req.(*pb.PutRequest); !isPut || err != nil {
			return err
		}
		until = time.Now().Add(length)
		return answer
	}
}

// No session deletes a key that the operator has put, so it would block its queue after the faults.
func TestReplaceKey_LeavesNoKeyAfterTheFaults(t *testing.T) {
	const outage = time.Minute
	for name, answer := range map[string]error{"the deletion fails": nil, "the put is in doubt": rpctypes.ErrGRPCTimeout} {
		t.Run(name, func(t *testing.T) {
			virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
				t, ctx := b.T(), b.T().Context()
				r, err := New(operatorHost{bubble: b, intercept: outageAfterPut(answer, outage)}, Plan{TTLs: []int{1}}, time.Now())
				require.NoError(t, err)

				client, _ := b.Client("holder")
				lease, err := client.Grant(ctx, 600)
				require.NoError(t, err)
				key := fmt.Sprintf("%s/%x", r.lock(0), lease.ID)
				stored := func() []*mvccpb.KeyValue {
					resp, err := client.Get(ctx, key)
					require.NoError(t, err)
					return resp.Kvs
				}
				_, err = client.Put(ctx, key, "", clientv3.WithLease(lease.ID))
				require.NoError(t, err)
				r.Audit([]*mvccpb.Event{{Kv: stored()[0]}}, nil)

				r.replaceKey(ctx, r.Rand("operator"))
				b.Sleep(outage)
				require.Len(t, stored(), 1)
				replacement := stored()[0]
				deletion := &mvccpb.KeyValue{Key: replacement.Key, ModRevision: replacement.ModRevision - 1}
				r.Audit([]*mvccpb.Event{{Type: mvccpb.Event_DELETE, Kv: deletion}, {Kv: replacement}}, nil)

				r.deleteUnknownKeys()
				require.Empty(t, stored())
			})
		})
	}
}
