package docs

import (
	"context"
	"errors"
	"net"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
)

// A retryingProxy loses etcd's response to the first commit, and sends that commit again.
type retryingProxy struct {
	pb.UnimplementedKVServer
	etcd    pb.KVClient
	commits atomic.Int64
}

func (p *retryingProxy) Range(ctx context.Context, r *pb.RangeRequest) (*pb.RangeResponse, error) {
	return p.etcd.Range(ctx, r)
}

func (p *retryingProxy) Txn(ctx context.Context, r *pb.TxnRequest) (*pb.TxnResponse, error) {
	resp, err := p.etcd.Txn(ctx, r)
	writes := slices.ContainsFunc(r.Success, func(op *pb.RequestOp) bool { return op.GetRequestPut() != nil })
	if err != nil || !writes {
		return resp, err
	}

	commits := p.commits.Add(1)
	if commits == 1 {
		return p.etcd.Txn(ctx, r)
	}
	return resp, nil
}

// behindRetryingProxy returns a client that reaches the server of direct through a new retryingProxy.
func behindRetryingProxy(t *testing.T, direct *clientv3.Client) *clientv3.Client {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	server := grpc.NewServer()
	pb.RegisterKVServer(server, &retryingProxy{etcd: pb.NewKVClient(direct.ActiveConnection())})
	go func() { _ = server.Serve(listener) }()
	t.Cleanup(server.Stop)
	return etcdtest.Dial(t, listener.Addr().String())
}

var errNotEnough = errors.New("not enough")

// payTen takes 10 from an account.
func payTen(stm concurrency.STM) error {
	balance, _ := strconv.Atoi(stm.Get("account"))
	if balance < 10 {
		return errNotEnough
	}
	stm.Put("account", strconv.Itoa(balance-10))
	return nil
}

// The rows without an ID show what operations.md warns of, and the others that its advice holds.
func TestPayment_BehindAProxyThatRetries(t *testing.T) {
	direct := etcdtest.New(t).Client(t)
	levels := map[string]concurrency.Isolation{
		"SerializableSnapshot": concurrency.SerializableSnapshot,
		"Serializable":         concurrency.Serializable,
		"RepeatableReads":      concurrency.RepeatableReads,
	}
	for _, row := range []struct {
		name          string
		writesID      bool
		before, after string
		err           error
	}{
		{name: "is made twice", before: "100", after: "80"},
		{name: "is made but fails", before: "10", after: "0", err: errNotEnough},
		{name: "with an ID is made once", writesID: true, before: "100", after: "90"},
		{name: "with an ID succeeds", writesID: true, before: "10", after: "0"},
	} {
		for levelName, level := range levels {
			t.Run(row.name+"/"+levelName, func(t *testing.T) {
				_, err := direct.Put(t.Context(), "account", row.before)
				require.NoError(t, err)
				pay := payTen
				if row.writesID {
					pay = func(stm concurrency.STM) error { return applyOnce(stm, t.Name(), payTen) }
				}

				_, err = concurrency.NewSTM(behindRetryingProxy(t, direct), pay, concurrency.WithIsolation(level))
				require.Equal(t, row.err, err)
				requireValue(t, direct, "account", row.after)
			})
		}
	}
}
