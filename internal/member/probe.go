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

	"example.com/etcd/concurrency/internal/rawclient"
)

// probeTimeout ends a probe that got lost, for instance behind a proxy.
const probeTimeout = 5 * time.Second

const rangeMethod = "/etcdserverpb.KV/Range"

// sendProbe reports whether a member answers a ping, which takes a leader with a quorum.
func (s *selector) sendProbe(ctx context.Context, conn balancer.SubConn) bool {
	return isAnswer(s.invoke(ctx, conn, rangeMethod, rawclient.NewPing(), new(pb.RangeResponse)))
}

// sendEmptyTxn asks a member for nothing but a header, which a probe without permission doesn't get.
func (s *selector) sendEmptyTxn(ctx context.Context, conn balancer.SubConn) error {
	return s.invoke(ctx, conn, "/etcdserverpb.KV/Txn", new(pb.TxnRequest), new(pb.TxnResponse))
}

// invoke sends a request to one member. It passes no interceptor, so it causes no login and no warning of the
// client. pb.NewKVClient can't do that before version 3.7.
func (s *selector) invoke(ctx context.Context, conn balancer.SubConn, method string, req any, resp response) error {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	direct, release := conn.GetOrBuildProducer(connOf{})
	defer release()
	err := direct.(grpc.ClientConnInterface).Invoke(ctx, method, req, resp)
	if st := s.current.Load(); conn == st.conn {
		st.memberID.CompareAndSwap(0, resp.GetHeader().GetMemberId())
		s.inFlight.observe(resp.GetHeader())
	}
	return err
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
