package workload

import (
	"context"
	"errors"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
)

// This file checks the methods that call work under a lock, such as Do and Lead: their error has to say what has
// become of the work and of the lock.

// errWork is the error of work that fails for a reason of its own. Its text makes it count as [injected].
var errWork = errors.New("made up: the work has failed")

// A doFunc is a method such as Mutex.Do.
type doFunc func(ctx context.Context, work func(context.Context) error) error

// A job is the work of one call of a [doFunc].
type job struct {
	result error // that the work is to return
	panics bool  // it panics with the result instead

	runs     int
	ctx      context.Context
	ended    func() time.Duration // see [Run.endOf]
	held     ownership
	returned time.Duration
	cause    error // of ctx, when the work returned
}

// withWork returns a function that calls do and checks the outcome. The work calls hold, with the context of the call and its
// own, and then sometimes fails.
func (w *worker) withWork(c call, do doFunc, hold func(ctx, owned context.Context) ownership) func(context.Context) error {
	var j job
	if w.oneIn(8) {
		j.result, j.panics = errWork, w.rnd.IntN(4) == 0
	}

	return func(ctx context.Context) error {
		work := func(owned context.Context) error {
			j.runs++
			j.ctx, j.ended = owned, w.endOf(owned)
			j.held = hold(ctx, owned)
			j.returned, j.cause = w.Now(), context.Cause(owned)
			if j.panics {
				panic(j.result)
			}
			return j.result
		}
		err := do.recovering(ctx, work)
		w.checkJob(c, j, err)
		return err
	}
}

// recovering calls do, and returns errWork if it panics with that.
func (do doFunc) recovering(ctx context.Context, work func(context.Context) error) (err error) {
	defer func() {
		switch p := recover(); p {
		case nil:
		case errWork:
			err = errWork
		default:
			panic(p)
		}
	}()
	return do(ctx, work)
}

// checkJob checks a call that has returned err.
func (w *worker) checkJob(c call, j job, err error) {
	if j.runs == 0 {
		w.expect("run", err != nil, "%s of %q returned nil without running its work", c.op, c.name)
		return
	}
	w.expect("run", j.runs == 1, "%s of %q ran its work %d times", c.op, c.name, j.runs)
	w.checkWorkContext(c, j)

	if j.result != nil {
		reported := errors.Is(err, j.result) && !errors.Is(err, concurrency.ErrNotReleased)
		w.expect("run", reported, "%s of %q returned %v after its work had failed", c.op, c.name, err)
	}
	if !j.panics {
		w.checkLossReported(c.op, j.held, j.returned, j.cause, err)
	}
}

// checkWorkContext checks that the context of the work ends with the work, and not with the release by another handle.
func (w *worker) checkWorkContext(c call, j job) {
	w.Judged("handle")
	switch late := j.ended() - j.returned; {
	case errors.Is(j.cause, concurrency.ErrLockReleased):
		w.violate("handle", "another handle has released %q during %s", c.name, c.op)
	case j.ctx.Err() == nil:
		w.violate("handle", "the context of %q lives after %s", c.name, c.op)
	case late > w.Plan.allowance():
		w.violate("handle", "the context of %s of %q lived for %v after its work had returned", c.op, c.name, late)
	}
}

// checkLossReported checks the error of a release, which has to report a lock that was lost before the work stopped. By then,
// the context of the work had ended with the cause, unless that is nil.
func (w *worker) checkLossReported(op string, o ownership, stopped time.Duration, cause, err error) {
	loss := concurrency.ErrSessionExpired
	if op == "Locks.Do" || op == "Held.Release" {
		loss = concurrency.ErrLockLost
	}
	if errors.Is(cause, concurrency.ErrSessionExpired) {
		w.expect("hidden", errors.Is(err, loss), "%s of %q with token %d returned %v after the loss %q", op, o.Name, o.Token, err, cause)
		return
	}

	o.Start = stopped
	if at, gone := w.audit.goneAt(o); !gone || at >= stopped {
		return
	}

	// The holder has not noticed the loss, so only the response to its release can show it. A joint holder may send none.
	// One that has to repeat the request can't tell who has deleted the key, and Locks does not wait long.
	release := Span{stopped, w.Now()}
	prompt := release.Length() < min(responseWait, o.ttl/4)
	// The deadline cancels the release, and Locks ignores the response to the deletion that follows.
	metDeadline := o.service != nil && o.service.reachedDeadline(clientv3.LeaseID(o.Lease), release)
	if o.joint || !prompt || metDeadline {
		w.Excused("hidden")
		return
	}
	w.ifUndisturbed("hidden", release, func(_, _ time.Duration) {
		if err == nil {
			w.violateAt("hidden", release.To, "%s of %q returned nil, though token %d was deleted during the work", op, o.Name, o.Token)
		}
	})
}
