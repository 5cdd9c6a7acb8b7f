package concurrency

import (
	"context"
	"fmt"
	"time"

	v3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/contexts"
	"example.com/etcd/concurrency/internal/errs"
	"example.com/etcd/concurrency/internal/perclient"
	"example.com/etcd/concurrency/internal/retry"
)

// accessFailoverTimeout makes [CheckAccess] try other members after a second, because a program gives it only a few.
const accessFailoverTimeout = 3 * time.Second

// CheckAccess returns nil if etcd has a quorum and free space, and lets the client read and write under
// each prefix. Call it at startup, with a deadline, so that a wrong address or role stops a deploy.
//
// For a lock or an election named "jobs", pass the prefix "jobs/". Without prefixes, CheckAccess checks
// access to all keys. It changes no key and grants no lease.
//
// A wrong address looks like an outage, so CheckAccess keeps trying until the deadline. On failure, it
// returns:
//
//   - an error that wraps [ErrUnavailable] and ctx.Err() at the deadline;
//   - [context.Canceled] if ctx is canceled or the client is closed;
//   - an error that names the prefix, if etcd rejects the check. It wraps etcd's error, such as
//     rpctypes.ErrPermissionDenied or rpctypes.ErrNoSpace.
func CheckAccess(ctx context.Context, client *v3.Client, prefixes ...string) error {
	contexts.MustExist(ctx)
	if client == nil {
		panic("concurrency: CheckAccess: nil client")
	}
	if len(prefixes) == 0 {
		prefixes = []string{""}
	}

	// One after the other, each prefix could wait a second for a frozen member.
	state := perclient.Of(client)
	checking, stop := context.WithCancel(ctx)
	defer stop()
	results := make(chan error, len(prefixes))
	for _, prefix := range prefixes {
		go func() { results <- checkPrefix(checking, state, prefix) }()
	}

	var first error
	for range prefixes {
		if err := <-results; err != nil && first == nil {
			first = err
			stop()
		}
	}
	switch {
	case first == nil:
		return nil
	case ctx.Err() == context.DeadlineExceeded:
		return errs.Join(state.Conn.Diagnose(ErrUnavailable), ctx.Err())
	case ctx.Err() != nil || state.Conn.Closed():
		return context.Canceled
	default:
		return first
	}
}

// checkPrefix sends a transaction whose condition is never true. etcd checks the permissions and the space for its operations all
// the same, and it needs a quorum because it could write.
func checkPrefix(ctx context.Context, state *perclient.State, prefix string) error {
	ctx, cancel := contexts.Join(ctx, state.Conn.Ctx())
	defer cancel()

	// A deletion could name the whole range, but a wrapper that drops the condition would then destroy it. Puts at both ends
	// show a role that may write only a part.
	first, last := prefix+"\x00", prefix+"\xff"
	never := v3.Compare(v3.Version(first), "<", 0)
	ops := []v3.Op{v3.OpGet(prefix, v3.WithPrefix(), v3.WithCountOnly()), v3.OpPut(first, ""), v3.OpPut(last, "")}

	_, err := retry.Call(ctx, state.Policy(accessFailoverTimeout, nil), func(ctx context.Context) (*v3.TxnResponse, error) {
		return state.Conn.KV().Txn(ctx).If(never).Then(ops...).Commit()
	})
	if err != nil {
		return fmt.Errorf("concurrency: checking access to the prefix %q: %w", prefix, err)
	}
	return nil
}
