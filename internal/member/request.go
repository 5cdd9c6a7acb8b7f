package member

import (
	"context"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"example.com/etcd/concurrency/internal/contexts"
)

// maxResends is how often a read is broken off and sent again. A large response may itself be what delays the probes, and
// would then never arrive.
const maxResends = 2

type response interface{ GetHeader() *pb.ResponseHeader }

// interceptRequest decides what happens to a request in flight when the client moves or etcd's leader changes.
func interceptRequest(
	ctx context.Context, method string, req, resp any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
) error {
	if lengthy(ctx, req) {
		ctx = context.WithValue(ctx, lengthyKey{}, true)
	}
	sendBreakable := func() error {
		c := newCall(ctx, false)
		defer c.cancel(nil)
		_, c.isLogin = req.(*pb.AuthenticateRequest)

		err := invoke(c.ctx, method, req, resp, cc, opts...)
		if r, ok := resp.(response); ok && err == nil && c.route.Load() != nil {
			c.answeredBy(r.GetHeader())
			c.route.Load().selector.inFlight.observe(r.GetHeader())
		}
		if c.isLogin && err != nil {
			blameForLogin(c, err)
		}
		return c.explain(err)
	}
	switch {
	case harmless(req):
		for range maxResends {
			if err := sendBreakable(); err != errBrokenOff {
				return err
			}
		}
	case repeatedByLibrary(ctx, req):
		return sendBreakable() // the library has to know that it may be applied twice
	}
	return invoke(ctx, method, req, resp, cc, opts...)
}

// blameForLogin counts a login that has failed against its member, however long it has taken. Unlike other lengthy
// requests, a login can't be too large for the server's timeout, which leaves out the check of the password.
func blameForLogin(c *call, err error) {
	r := c.route.Load()
	if r != nil && memberAtFault(err) {
		r.stay.failed(err, time.Now())
	}
}

// harmless reports whether a request can be sent again without telling its sender.
func harmless(req any) bool {
	switch req := req.(type) {
	case *pb.RangeRequest, *pb.LeaseTimeToLiveRequest, *pb.LeaseLeasesRequest, *pb.MemberListRequest:
		return true
	case *pb.AuthenticateRequest: // each new stream waits for one
		return true
	case *pb.TxnRequest:
		return !txnWrites(req)
	}
	return false
}

func txnWrites(txn *pb.TxnRequest) bool {
	return slices.ContainsFunc(txn.GetSuccess(), opWrites) || slices.ContainsFunc(txn.GetFailure(), opWrites)
}

func opWrites(op *pb.RequestOp) bool {
	if nested := op.GetRequestTxn(); nested != nil {
		return txnWrites(nested)
	}
	return op.GetRequestRange() == nil
}

// repeatedByLibrary reports whether a request is a write that the library sends again after a lost connection.
// The program's interceptors and wrappers get the context of such a write too, so its type has to fit as well.
func repeatedByLibrary(ctx context.Context, req any) bool {
	switch req.(type) {
	case *pb.TxnRequest, *pb.LeaseGrantRequest, *pb.LeaseRevokeRequest:
		return contexts.IsRepeatable(ctx)
	}
	return false
}
