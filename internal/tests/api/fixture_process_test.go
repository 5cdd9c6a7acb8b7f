package api_test

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest/clientkind"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// process is another process of a service, with a round trip of 2 ms and a proxy that sees its transactions.
type process struct {
	*concurrency.Locks
	client  *clientv3.Client
	network *virtual.Network
	turns   atomic.Int64

	joinDelay atomic.Int64 // of the response to the next join, as a time.Duration

	mu      sync.Mutex
	txns    []*pb.TxnRequest
	reads   int
	gateway func(context.Context, *pb.TxnRequest) error // may refuse a transaction
}

func (s *service) process(name string, opts ...concurrency.SessionOption) *process {
	p := s.dial(name, clientkind.DialOptions)
	p.Locks = openLocks(s.T(), p.client, opts...)
	return p
}

// dial returns a process without a Locks. It passes its dial options through mark.
func (s *service) dial(name string, mark func(...grpc.DialOption) []grpc.DialOption) *process {
	p := &process{}
	p.client, p.network = s.SeenClient(context.Background(), name, mark(grpc.WithChainUnaryInterceptor(p.intercept))...)
	p.network.SetRoundTrip(virtual.RoundTrip{Min: 2 * time.Millisecond, Max: 2 * time.Millisecond})
	return p
}

func (p *process) intercept(
	ctx context.Context, method string, req, resp any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
) error {
	p.mu.Lock()
	gateway := p.gateway
	txn, isTxn := req.(*pb.TxnRequest)
	if _, isRead := req.(*pb.RangeRequest); isRead {
		p.reads++
	} else if isTxn {
		p.txns = append(p.txns, proto.CloneOf(txn))
	}
	p.mu.Unlock()
	if isTxn && gateway != nil {
		if err := gateway(ctx, txn); err != nil {
			return err
		}
	}

	err := invoke(ctx, method, req, resp, cc, opts...)
	if isTxn && keysPut(txn) != nil {
		time.Sleep(time.Duration(p.joinDelay.Swap(0)))
	}
	return err
}

func (p *process) setGateway(gateway func(context.Context, *pb.TxnRequest) error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.gateway = gateway
}

// sent returns the transactions and the number of all KV requests since the last call.
func (p *process) sent() (txns []*pb.TxnRequest, requests int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	txns, requests = p.txns, len(p.txns)+p.reads
	p.txns, p.reads = nil, 0
	return txns, requests
}

// work takes the lock "lock" for 100 ms of virtual time, and counts the turn.
func (p *process) work(ctx context.Context, opts ...concurrency.LockOption) {
	_ = p.Do(ctx, "lock", func(context.Context, *concurrency.Held) error {
		p.turns.Add(1)
		time.Sleep(100 * time.Millisecond)
		return nil
	}, opts...)
}

// keysPut returns the keys that the transactions put if their comparisons are true.
func keysPut(txns ...*pb.TxnRequest) (keys []string) {
	for _, txn := range txns {
		for _, op := range txn.Success {
			if put := op.GetRequestPut(); put != nil {
				keys = append(keys, string(put.Key))
			}
		}
	}
	return keys
}

// together runs f n times at once.
func together(n int, f func(i int)) {
	var calls sync.WaitGroup
	for i := range n {
		calls.Go(func() { f(i) })
	}
	calls.Wait()
}
