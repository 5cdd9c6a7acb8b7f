package setups

import (
	"context"
	"fmt"
	"sync"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/stats"
)

// A requestLog is a [stats.Handler] that records the messages which a gRPC server receives, also on streams.
type requestLog struct {
	mu       sync.Mutex
	types    []string
	renewals int
}

// take returns what has arrived since the last call: the number of renewals, and the types of the other messages.
func (l *requestLog) take() (renewals int, types []string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	renewals, types = l.renewals, l.types
	l.renewals, l.types = 0, nil
	return renewals, types
}

func (l *requestLog) HandleRPC(_ context.Context, s stats.RPCStats) {
	in, ok := s.(*stats.InPayload)
	if !ok {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	switch req := in.Payload.(type) {
	case *pb.LeaseKeepAliveRequest:
		l.renewals++
	case *pb.WatchRequest:
		// It is a matter of chance whether etcd's client cancels its last watch, or just closes the stream.
		if req.GetCancelRequest() == nil {
			l.types = append(l.types, fmt.Sprintf("%T", req.RequestUnion))
		}
	default:
		l.types = append(l.types, fmt.Sprintf("%T", req))
	}
}

func (*requestLog) HandleConn(context.Context, stats.ConnStats) {}

func (*requestLog) TagRPC(ctx context.Context, _ *stats.RPCTagInfo) context.Context { return ctx }

func (*requestLog) TagConn(ctx context.Context, _ *stats.ConnTagInfo) context.Context { return ctx }
