package rawclient

import (
	"context"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
)

// kvService is a KV service that honors [WithoutLogin] and [WithoutResend].
type kvService struct{ pb.KVClient }

func (s kvService) Range(ctx context.Context, r *pb.RangeRequest, opts ...grpc.CallOption) (*pb.RangeResponse, error) {
	return s.KVClient.Range(ctx, r, loginOptions(ctx, opts)...)
}

func (s kvService) Txn(ctx context.Context, r *pb.TxnRequest, opts ...grpc.CallOption) (*pb.TxnResponse, error) {
	if ctx.Value(withoutResendKey{}) != nil {
		var cancel context.CancelFunc
		ctx, cancel = context.WithCancel(ctx)
		defer cancel()
		opts = cancelBeforeResend(opts, cancel)
	}
	return s.KVClient.Txn(ctx, r, loginOptions(ctx, opts)...)
}

// leaseService is a Lease service that honors [WithoutLogin].
type leaseService struct{ pb.LeaseClient }

func (s leaseService) LeaseGrant(ctx context.Context, r *pb.LeaseGrantRequest, opts ...grpc.CallOption) (*pb.LeaseGrantResponse, error) {
	return s.LeaseClient.LeaseGrant(ctx, r, loginOptions(ctx, opts)...)
}

func (s leaseService) LeaseRevoke(ctx context.Context, r *pb.LeaseRevokeRequest, opts ...grpc.CallOption) (*pb.LeaseRevokeResponse, error) {
	return s.LeaseClient.LeaseRevoke(ctx, r, loginOptions(ctx, opts)...)
}

func (s leaseService) LeaseTimeToLive(
	ctx context.Context, r *pb.LeaseTimeToLiveRequest, opts ...grpc.CallOption,
) (*pb.LeaseTimeToLiveResponse, error) {
	return s.LeaseClient.LeaseTimeToLive(ctx, r, loginOptions(ctx, opts)...)
}
