package fleet_test

import (
	"context"
	"errors"
	"sync"

	"github.com/stretchr/testify/assert"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/storage/mvcc"
	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"

	"example.com/etcd/concurrency/internal/etcdtest/virtual"
	"example.com/etcd/concurrency/internal/rawclient"
)

// unit is something that is counted.
type unit int

const (
	requests unit = iota // unary calls and messages on streams, such as renewals and new watches
	events               // that watches have delivered
	keys                 // that etcd has visited to read, compare or delete
)

var unitNames = [...]string{requests: "requests", events: "events", keys: "keys"}

func (u unit) String() string { return unitNames[u] }

// cost has a count for each unit.
type cost [len(unitNames)]int64

// errClientClosed replaces gRPC's error, after which etcd's client would try 100 times without reaching the server.
var errClientClosed = errors.New("the client is closed")

// meter adds up what clients cost the server of a bubble. It counts below the retries of etcd's client.
type meter struct {
	bubble *virtual.Bubble

	mu   sync.Mutex
	cost cost
}

func (m *meter) dialOptions() []grpc.DialOption {
	return rawclient.Own(grpc.WithChainUnaryInterceptor(m.invoke), grpc.WithChainStreamInterceptor(m.newStream))
}

// take returns the cost since the last call.
func (m *meter) take() cost {
	m.mu.Lock()
	defer m.mu.Unlock()
	c := m.cost
	m.cost = cost{}
	return c
}

func (m *meter) add(u unit, n int64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.cost[u] += n
}

func (m *meter) invoke(
	ctx context.Context, method string, req, resp any, conn *grpc.ClientConn, next grpc.UnaryInvoker, opts ...grpc.CallOption,
) error {
	if conn.GetState() == connectivity.Shutdown {
		return errClientClosed
	}
	m.add(requests, 1)
	if err := next(ctx, method, req, resp, conn, opts...); err != nil {
		return err
	}
	switch resp := resp.(type) {
	case *pb.RangeResponse:
		m.add(keys, resp.Count) // Count ignores limits and filters, which don't spare etcd the visit.
	case *pb.DeleteRangeResponse:
		m.add(keys, resp.Deleted)
	case *pb.TxnResponse:
		m.add(keys, m.visitedBy(req.(*pb.TxnRequest), resp, resp.Header.Revision))
	}
	return nil
}

// visitedBy returns how many keys a transaction has visited. It counts all comparisons, although etcd stops at the
// first false one, because the response doesn't say which that was.
func (m *meter) visitedBy(req *pb.TxnRequest, resp *pb.TxnResponse, rev int64) (n int64) {
	for _, c := range req.Compare {
		n += m.keysIn(c, rev)
	}
	ops := req.Failure
	if resp.Succeeded {
		ops = req.Success
	}
	for i, r := range resp.Responses {
		n += r.GetResponseRange().GetCount() + r.GetResponseDeleteRange().GetDeleted()
		if nested := r.GetResponseTxn(); nested != nil {
			n += m.visitedBy(ops[i].GetRequestTxn(), nested, rev)
		}
	}
	return n
}

// keysIn returns how many keys a comparison covers. No response has that number, so it looks into the store.
func (m *meter) keysIn(c *pb.Compare, rev int64) int64 {
	if len(c.RangeEnd) == 0 {
		return 1
	}
	store := m.bubble.Server().Etcd().KV()
	found, err := store.Range(context.Background(), c.Key, c.RangeEnd, mvcc.RangeOptions{Rev: rev, CountOnly: true})
	if !assert.NoError(m.bubble.T(), err) {
		return 0
	}
	return int64(found.Count)
}

func (m *meter) newStream(
	ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn, method string, next grpc.Streamer, opts ...grpc.CallOption,
) (grpc.ClientStream, error) {
	stream, err := next(ctx, desc, conn, method, opts...)
	if err != nil {
		return nil, err
	}
	return meteredStream{stream, m}, nil
}

type meteredStream struct {
	grpc.ClientStream
	meter *meter
}

func (s meteredStream) SendMsg(msg any) error {
	s.meter.add(requests, 1)
	return s.ClientStream.SendMsg(msg)
}

func (s meteredStream) RecvMsg(msg any) error {
	err := s.ClientStream.RecvMsg(msg)
	if resp, ok := msg.(*pb.WatchResponse); ok && err == nil {
		s.meter.add(events, int64(len(resp.Events)))
	}
	return err
}
