package concurrency

import (
	"cmp"
	"context"
	"errors"
	"reflect"
	"sync"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	v3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/retry"
)

// LeaderOption configures [RunLeader], which takes all session options, [WithLeaders] and
// [WithStatus].
type LeaderOption = SessionOption

// WithLeaders makes [RunLeader] call f with the current leader and after every change, whichever
// process leads, as [LeadersOf] yields them. f is called with the zero [Leader] if there is none.
// The calls run one at a time, concurrently with the work, and RunLeader waits for the last one
// before it returns. They stop if the client may not read the election.
//
// WithLeaders panics if f is nil. [NewSession] returns an error if it is given this option.
func WithLeaders(f func(Leader)) LeaderOption {
	if f == nil {
		panic("concurrency: nil function")
	}
	return func(o *sessionOptions) { o.leaders = f }
}

// RunLeader runs work whenever it leads the election named prefix. It opens a session with opts,
// campaigns with value, and calls work with a context that is canceled when ctx is done or the
// leadership ends. If work has a second parameter, it receives the [Election], which provides the
// fencing token, the guard for writes, and the session.
//
// The leadership ends when the session is lost, the key is deleted, or work resigns. RunLeader then
// waits for work to return and campaigns again with a new session, with backoff if that fails. It
// never runs work twice at once. It resigns only after work has returned, and the next candidate
// then leads immediately.
//
// RunLeader returns
//
//   - nil if work returned nil while it led;
//   - work's error, unless the leadership was lost and the error is a consequence of that:
//     [context.Canceled], the cause of work's context, [ErrGuardFailed], [ErrElectionNotLeader],
//     [ErrSessionExpired] or rpctypes.ErrLeaseNotFound, or an error that wraps one of them;
//   - the error of ctx, or of the context given with [WithContext], once that context is done;
//   - [context.Canceled] if the client was closed;
//   - an error if an option is invalid, or if etcd rejects the session or the campaign and retrying
//     would not help.
//
// Once ctx is done, RunLeader waits for work to return, and then for at most a second while it
// leaves the election. If etcd does not respond in that time, the key expires with the lease. If
// work panics, RunLeader resigns before the panic continues.
//
// RunLeader panics if client, work or an option is nil.
func RunLeader[Work ~func(context.Context) error | ~func(context.Context, *Election) error](
	ctx context.Context, client *v3.Client, prefix, value string, work Work, opts ...LeaderOption,
) error {
	if client == nil {
		panic("concurrency: RunLeader: nil client")
	}
	checkContext(ctx)
	c := candidacy{client, prefix, value, withElection(work), optionsOf(client, opts)}
	if c.options.leaders != nil {
		defer reportLeaders(ctx, client, prefix, c.options.leaders)()
	}
	if status := c.options.status; status != nil {
		status.start()
		defer status.stop()
		defer reportLeaders(ctx, client, prefix, status.observe)()
		WithTrace(&Trace{Joined: func(LineEvent) { status.joined() }})(&c.options)
	}
	// A session whose context is done keeps its lease, so its campaign has to be canceled as well.
	running, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(c.options.ctx, func() { cancel(context.Cause(c.options.ctx)) })()
	for failures := 0; ; failures++ {
		if err := cmp.Or(ctx.Err(), c.options.ctx.Err()); err != nil {
			return err
		}
		if client.Ctx().Err() != nil {
			return context.Canceled
		}
		led, again, err := c.run(running)
		if !again {
			return err
		}
		if led {
			failures = 0
		}
		retry.Pause(running, failures)
	}
}

// withElection converts a work function of either kind. Its type may have a name, so a type switch
// would not match it.
func withElection(work any) func(context.Context, *Election) error {
	f := reflect.ValueOf(work)
	if f.IsNil() {
		panic("concurrency: nil function")
	}
	if without := reflect.TypeFor[func(context.Context) error](); f.CanConvert(without) {
		work := f.Convert(without).Interface().(func(context.Context) error)
		return func(ctx context.Context, _ *Election) error { return work(ctx) }
	}
	with := reflect.TypeFor[func(context.Context, *Election) error]()
	return f.Convert(with).Interface().(func(context.Context, *Election) error)
}

// reportLeaders calls f with the leaders until stop is called. stop waits for the last call of f.
func reportLeaders(ctx context.Context, client *v3.Client, prefix string, f func(Leader)) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var reporting sync.WaitGroup
	reporting.Go(func() {
		for leader, err := range LeadersOf(ctx, client, prefix) {
			if err == nil {
				f(leader)
			}
		}
	})
	return func() {
		cancel()
		reporting.Wait()
	}
}

// candidacy is what RunLeader does with each of its sessions.
type candidacy struct {
	client        *v3.Client
	prefix, value string
	work          func(context.Context, *Election) error
	options       sessionOptions
}

// run opens a session, campaigns and calls work. It reports whether work was called, and whether
// RunLeader should campaign again unless it has been stopped. Otherwise RunLeader returns err.
func (c candidacy) run(ctx context.Context) (led, again bool, err error) {
	status := c.options.status
	// ctx bounds only the opening. The session is needed until the leader has resigned.
	s, err := open(ctx, c.client, c.options)
	if err != nil {
		status.ended(err)
		return false, ctx.Err() != nil || retry.Transient(err), err
	}
	defer func() { c.closeSession(s, led) }()
	status.opened(s)

	var result, cause error
	var keyGone bool
	e := NewElection(s, c.prefix)
	err = e.Lead(ctx, c.value, func(ctx context.Context) error {
		led = true
		term := ticket{e.Key(), e.Rev()}
		status.elected(ctx, Leader{term.key, term.rev, c.value, e.Header().GetRevision()})
		result = c.work(ctx, e)
		cause = context.Cause(ctx)
		// etcd may reject a write before the watch has reported the loss. Only a read tells that from
		// a guard that has failed for another reason: a resignation that is retried cannot know who
		// has deleted the key.
		if isRejection(result) {
			found, err := e.queue.find(ctx, term.key)
			keyGone = err == nil && found != term
		}
		return nil // so that err is only about the leadership
	})
	status.ended(err)
	if !led {
		return false, ctx.Err() != nil || isDeposed(err) || retry.Transient(err), err
	}
	interrupted := cause != nil && (result == nil || isLoss(result, cause) || errors.Is(result, context.Canceled))
	rejected := (keyGone || isDeposed(err)) && isRejection(result)
	return true, interrupted || rejected, result
}

// closeSession closes s. If etcd does not respond quickly, the lease is left to expire.
func (c candidacy) closeSession(s *Session, led bool) {
	// Lead may already have spent cleanUpWait of the second in which RunLeader has to return.
	ctx, cancel := context.WithTimeout(context.Background(), cleanUpWait*3/4)
	defer cancel()
	err := s.CloseContext(ctx)
	// Close keeps the lease if the session's context is done. A canceled campaign may still be in
	// flight and create its key, so revoke the lease unless the program may have keys on it.
	if err != nil && c.options.ctx.Err() != nil && !led && c.options.leaseID == v3.NoLease {
		_, _ = c.client.Revoke(ctx, s.Lease())
	}
}

// isRejection reports whether err is how a write of a deposed leader fails.
func isRejection(err error) bool { return isDeposed(err) || errors.Is(err, ErrGuardFailed) }

// isDeposed reports whether err says that a candidate no longer has its key.
func isDeposed(err error) bool {
	return errors.Is(err, ErrSessionExpired) || errors.Is(err, ErrElectionNotLeader) ||
		errors.Is(err, rpctypes.ErrLeaseNotFound)
}
