package workload

import (
	"context"
	"strings"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
)

// Leases knows how long the leases of all clients live at least, from the requests and responses that it sees. A server
// counts the TTL from a moment after the request was sent. The zero value is ready to use.
type Leases struct {
	mu     sync.Mutex // guards expiry
	expiry map[int64]time.Time
}

// Expiry implements [Host].
func (l *Leases) Expiry(id clientv3.LeaseID) (at time.Time, ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	at, ok = l.expiry[int64(id)]
	return at, ok
}

// extend records the response to a request that was sent at the given time.
func (l *Leases) extend(id int64, sent time.Time, ttl int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.expiry == nil {
		l.expiry = map[int64]time.Time{}
	}
	if at := sent.Add(time.Duration(ttl) * time.Second); at.After(l.expiry[id]) {
		l.expiry[id] = at
	}
}

// DialOptions returns the options by which it sees the requests of a client.
func (l *Leases) DialOptions() []grpc.DialOption {
	return []grpc.DialOption{grpc.WithChainUnaryInterceptor(l.invoke), grpc.WithChainStreamInterceptor(l.intercept)}
}

// invoke is a [grpc.UnaryClientInterceptor] that observes grants, and reads of the TTL.
func (l *Leases) invoke(
	ctx context.Context, method string, req, reply any, conn *grpc.ClientConn, send grpc.UnaryInvoker, opts ...grpc.CallOption,
) error {
	sent := time.Now()
	if err := send(ctx, method, req, reply, conn, opts...); err != nil {
		return err
	}
	switch r := reply.(type) {
	case *pb.LeaseGrantResponse:
		l.extend(r.ID, sent, r.TTL)
	case *pb.LeaseTimeToLiveResponse:
		if r.TTL <= r.GrantedTTL { // a member that is losing the leadership may report more
			l.extend(r.ID, sent, r.TTL)
		}
	}
	return nil
}

// intercept is a [grpc.StreamClientInterceptor] that observes renewals.
func (l *Leases) intercept(
	ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn, method string, open grpc.Streamer, opts ...grpc.CallOption,
) (grpc.ClientStream, error) {
	stream, err := open(ctx, desc, conn, method, opts...)
	if err != nil || !strings.HasSuffix(method, "/LeaseKeepAlive") {
		return stream, err
	}
	return &renewals{ClientStream: stream, leases: l, sent: map[int64][]time.Time{}}, nil
}

// renewals is a stream of renewals. The server answers those of one lease in their order.
type renewals struct {
	grpc.ClientStream
	leases *Leases

	mu   sync.Mutex            // guards sent
	sent map[int64][]time.Time // of the renewals without a response, by lease
}

// SendMsg implements [grpc.ClientStream].
func (r *renewals) SendMsg(m any) error {
	id := m.(*pb.LeaseKeepAliveRequest).ID
	r.mu.Lock()
	r.sent[id] = append(r.sent[id], time.Now())
	r.mu.Unlock()
	return r.ClientStream.SendMsg(m)
}

// RecvMsg implements [grpc.ClientStream].
func (r *renewals) RecvMsg(m any) error {
	if err := r.ClientStream.RecvMsg(m); err != nil {
		return err
	}
	resp := m.(*pb.LeaseKeepAliveResponse)
	r.mu.Lock()
	defer r.mu.Unlock()
	if sent := r.sent[resp.ID]; len(sent) > 0 {
		r.sent[resp.ID] = sent[1:]
		r.leases.extend(resp.ID, sent[0], resp.TTL)
	}
	return nil
}
