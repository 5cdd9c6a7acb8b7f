package concurrency

import (
	"context"
	"errors"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"example.com/etcd/concurrency/internal/retry"
)

// request sends a request that is of no use without the lease, see [retry.Call]. If ctx is done, the
// client is closed or the lease is lost before the response, it returns ctx.Err() or the error of
// [lease.loss]. If the response is that the lease does not exist, the session has ended.
func request[R any](ctx context.Context, l *lease, call func(context.Context) (R, error)) (R, error) {
	resp, err := retry.Call(ctx, &l.caller, call)
	if l.state.conn.OwnerClosed(err) {
		l.finish(clientClosed)
	}
	switch {
	case err == nil:
	case ctx.Err() != nil:
		err = ctx.Err()
	case l.loss() != nil: // which may have caused err
		err = l.loss()
	case errors.Is(err, rpctypes.ErrLeaseNotFound):
		l.leaseNotFound()
	}
	return resp, err
}
