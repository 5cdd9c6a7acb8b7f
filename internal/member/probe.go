package member

import (
	"context"
	"errors"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/balancer"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// probeTimeout ends a probe that got lost, for instance behind a proxy.
const probeTimeout = 5 * time.Second

// probe reports whether a member answers a linearizable read, which takes a leader with a quorum. It reads
// the same key as etcd's own health check. It passes no interceptor, so it causes no login and no warning of
// the client.
func probe(ctx context.Context, member balancer.SubConn) bool {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	conn, release := member.GetOrBuildProducer(connOf{})
	defer release()
	read := &pb.RangeRequest{Key: []byte("health"), CountOnly: true}
	// pb.NewKVClient takes no interface before 3.7.
	return isAnswer(conn.(grpc.ClientConnInterface).Invoke(ctx, "/etcdserverpb.KV/Range", read, new(pb.RangeResponse)))
}

// isAnswer reports whether the result of a probe shows that the member works. A member checks the token and
// the permission only after it has caught up with its leader (Range in server/etcdserver/v3_server.go), so a
// refusal for those is as good as a response.
func isAnswer(err error) bool {
	code := status.Code(err)
	if refusal, ok := errors.AsType[rpctypes.EtcdError](rpctypes.Error(err)); ok {
		code = refusal.Code() // etcd's gRPC proxy passes on only the text
	}
	return code == codes.OK || code == codes.Unauthenticated || code == codes.PermissionDenied ||
		code == codes.InvalidArgument // no token, or one from before a change of the permissions
}

// connOf gives access to the connection of one member.
type connOf struct{}

func (connOf) Build(conn any) (balancer.Producer, func()) { return conn, func() {} }
