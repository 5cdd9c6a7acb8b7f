package twins

import (
	"context"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// A fault is how etcd, or a proxy before it, treats a client for some minutes. The gateway plays it.
type fault struct {
	name    string
	refusal error         // of new requests and streams; it also ends open watch streams
	delay   time.Duration // of each request that is not refused

	// unreachable says that no renewal gets through, and that no lease expires, because etcd's next leader extends all.
	// Otherwise an open stream of renewals survives the fault.
	unreachable bool
	// leaderless limits the refusal to what requires a leader, as in etcd's v3rpc. Other requests time out after the delay.
	leaderless bool
	// perCaller limits the refusal to what has a caller's permit, if the kind of client shows that.
	perCaller bool
}

var faults = []fault{
	{name: "healthy"},
	{name: "noquorum", refusal: rpctypes.ErrGRPCNoLeader, delay: 7 * time.Second, unreachable: true, leaderless: true},
	{name: "proxy", refusal: status.Error(codes.Unavailable, "no healthy upstream"), unreachable: true},
	{name: "denied", refusal: status.Error(codes.PermissionDenied, "the token has expired"), perCaller: true},
	{name: "quota", refusal: status.Error(codes.ResourceExhausted, "over quota")},
	{name: "slow", delay: 5 * time.Second},
}

func (f fault) harmful() bool { return f.refusal != nil || f.delay > 0 }

// An incident is one occurrence of a fault.
type incident struct {
	fault
	began, ended context.Context // each is done once that has happened
}

func (i incident) ongoing() bool {
	return i.began != nil && i.began.Err() != nil && i.ended.Err() == nil
}

// breakAtStart arranges for the beginning of the incident to end an open stream, unless the stream survives the fault.
func (i incident) breakAtStart(method string, end context.CancelCauseFunc) {
	survives := method == pb.Lease_LeaseKeepAlive_FullMethodName && !i.unreachable
	if !survives && i.began.Err() == nil {
		context.AfterFunc(i.began, func() { end(breakage{i.refusal}) })
	}
}

// holdUp delays a request that is not refused, and returns an error if it times out. read is the request if that is a
// Range, and otherwise nil.
func (i incident) holdUp(ctx context.Context, read *pb.RangeRequest) error {
	if i.delay == 0 || read.GetSerializable() {
		return nil
	}
	select {
	case <-ctx.Done():
		return status.FromContextError(ctx.Err()).Err()
	case <-i.ended.Done():
		return nil
	case <-time.After(i.delay):
	}

	switch {
	case !i.leaderless:
		return nil
	case read != nil:
		return rpctypes.ErrGRPCTimeout
	default: // Raft has held the proposal until etcd's own deadline
		return status.FromContextError(context.DeadlineExceeded).Err()
	}
}
