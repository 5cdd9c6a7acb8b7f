package barrier

import (
	"context"
	"time"

	v3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/contexts"
	"example.com/etcd/concurrency/internal/lease"
	"example.com/etcd/concurrency/internal/perclient"
	"example.com/etcd/concurrency/internal/retry"
	"example.com/etcd/concurrency/internal/txn"
)

// read runs a transaction that writes nothing. It ends with the lease of the session, too.
func (d *Double) read(ctx context.Context, apply func(*txn.Attempt) error, prefetch ...string) error {
	l := d.session.MustLease()
	bound, cancel := contexts.Join(ctx, l.Lost())
	defer cancel()
	err := readUntilAnswered(bound, l.Client(), apply, l.FailoverTimeout(), prefetch...)
	switch {
	case err == nil:
		return nil
	case ctx.Err() != nil:
		return ctx.Err()
	case l.Err() != nil:
		return l.Err()
	}
	return err
}

// writeIf applies an operation if the comparisons are true. It retries until it gets a response,
// so the operation must make one of the comparisons false.
func (d *Double) writeIf(ctx context.Context, cmps []v3.Cmp, op v3.Op) (written bool, err error) {
	l := d.session.MustLease()
	resp, err := lease.Do(ctx, l, func(ctx context.Context) (*v3.TxnResponse, error) {
		return l.Conn().KV().Txn(ctx).If(cmps...).Then(op).Commit()
	})
	return err == nil && resp.Succeeded, err
}

// readUntilAnswered runs a transaction that writes nothing until it succeeds, apply returns an
// error or etcd a permanent one, or ctx or the client ends.
func readUntilAnswered(
	ctx context.Context, client *v3.Client, apply func(*txn.Attempt) error,
	failoverTimeout time.Duration, prefetch ...string,
) error {
	for n := 0; ; n++ {
		state := perclient.Of(client)
		state.Conn.Connect()
		_, err := txn.Run(client, apply, txn.Options{
			Level:           txn.SerializableSnapshot,
			Ctx:             ctx,
			Prefetch:        prefetch,
			FailoverTimeout: failoverTimeout,
			Conn:            state.Conn,
			Watches:         state.Watches,
			Contention:      &state.Contention,
		})
		if err == nil || ctx.Err() != nil {
			return err
		}

		clientClosed := err == context.Canceled
		if clientClosed || !perclient.Of(client).Conn.Retriable(err) {
			return err
		}
		retry.Pause(ctx, n)
	}
}
