package lease

import (
	"cmp"
	"context"
	"errors"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"example.com/etcd/concurrency/internal/contexts"
	"example.com/etcd/concurrency/internal/retry"
)

// Do sends a request for the session, and retries it with [retry.Call] while the lease is usable.
// It returns ctx.Err() or the error of [Lease.Err] if ctx is done, the client is closed or the lease is
// lost before the response. A response that the lease does not exist ends the session.
func (l *Lease) Do[R any](ctx context.Context, send func(context.Context) (R, error)) (R, error) {
	resp, err := retry.Call(ctx, &l.policy, send)
	if l.shared.Conn.ConnClosed(err) {
		l.end(clientClosed)
	}
	switch {
	case err == nil: // a response counts, even if ctx or the session has ended since
	case ctx.Err() != nil:
		err = ctx.Err()
	case l.Err() != nil: // the request may have been canceled because the lease was lost, so report that
		err = l.Err()
	case errors.Is(err, rpctypes.ErrLeaseNotFound):
		l.MarkGone()
	}
	return resp, err
}

// Check is [Lease.Err] for the start of a call. For a lease that is lost it returns
// rpctypes.ErrLeaseNotFound, as etcd would if the request were sent.
func (l *Lease) Check() error {
	err := l.Err()
	if err == ErrSessionExpired {
		err = rpctypes.ErrLeaseNotFound
	}
	return err
}

// Verify is called when a key of the session was found deleted. It asks whether the lease is gone too,
// and ends the session if so. Either way it returns [ErrSessionExpired], unless ctx is done first.
//
// Calls of Verify share no request. So the Do of a lock may send two, if its watch and its release both find the key gone.
func (l *Lease) Verify(ctx context.Context) error {
	if l.Err() != nil {
		return ErrSessionExpired
	}
	_, _ = l.Do(ctx, l.timeToLive)
	return cmp.Or(ctx.Err(), ErrSessionExpired)
}

// DoDespiteLoss is [Lease.Do] for a request that matters even if the session has given its lease up, because the lease
// may still exist. It retries until ctx is done or the client is closed.
func (l *Lease) DoDespiteLoss[R any](ctx context.Context, send func(context.Context) (R, error)) (R, error) {
	return l.DoShared(ctx, l.ReportRetry, send)
}

// DoShared is [Lease.DoDespiteLoss] for a request that other sessions may share. It reports retries to onRetry.
func (l *Lease) DoShared[R any](
	ctx context.Context, onRetry func(context.Context, error), send func(context.Context) (R, error),
) (R, error) {
	ctx, cancel := contexts.Join(ctx, l.Conn().Ctx())
	defer cancel()
	return retry.Call(ctx, &retry.Policy{
		Client: l.shared.Conn, FailoverTimeout: l.FailoverTimeout(), OnResponse: l.policy.OnResponse, OnRetry: onRetry,
	}, send)
}

// ReportRetry calls the Repeated hook. It does nothing if the lease is lost, as it is after Close.
func (l *Lease) ReportRetry(ctx context.Context, err error) {
	if l.lost.Err() == nil {
		l.trace.Repeated(ctx, err)
	}
}
