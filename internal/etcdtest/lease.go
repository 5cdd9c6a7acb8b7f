package etcdtest

import (
	"context"
	"errors"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/etcdserver"
	"go.etcd.io/etcd/server/v3/lease"
)

// LeaseTTL asks a server directly how long a lease has left, in whole seconds. That is negative if the lease doesn't exist.
func LeaseTTL(etcd *etcdserver.EtcdServer, id clientv3.LeaseID) (left time.Duration, ok bool) {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	resp, err := etcd.LeaseTimeToLive(etcd.AuthStore().WithRoot(ctx), &pb.LeaseTimeToLiveRequest{ID: int64(id)})
	switch {
	case errors.Is(err, lease.ErrLeaseNotFound):
		return -time.Second, true
	case err != nil:
		return 0, false
	}
	return time.Duration(resp.TTL) * time.Second, true
}
