package txn

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// Attempt is one run of the function and the commit that follows. It works on three sets of keys:
//
//	known    known before the function runs; not checked by the commit
//	reads    what the function has read; checked by the commit, unless the isolation level forgoes it
//	writes   sent by the commit
//
// A key that the function reads is copied from known to reads. So an attempt never conflicts over a key that
// only earlier attempts have read.
type Attempt struct {
	options Options
	began   time.Time
	leasing bool // see uncached
	retryState

	reads   cache
	ahead   cache            // read ahead of RangeN; like known, but not shared with other transactions
	queries map[string]query // the intervals that the function has asked for, by their begin
	writes  writeSet
	view    view

	report       Report
	err          error       // the first failure; nothing is read or committed after it
	revisionLost error       // why etcd could not read at the attempt's revision, which counts as a conflict
	finished     atomic.Bool // the function has returned
}

// retryState is what an attempt passes on to the next one.
type retryState struct {
	snapshot

	// batch is how many keys are read in one request, and page how many keys of an interval. They shrink when a
	// call exceeds a limit.
	batch, page int

	contender           *contender
	lostReads           *cache        // of a commit that has conflicted, until the next bid; nil outside a queue
	attempts, conflicts int           // so far
	blocked             time.Duration // by Retry, before the next attempt
}

// snapshot is a part of the store at one revision, as a read through client.KV with the transaction's own metadata would
// have returned it. It has to be true, because the commit compares only revisions, and a function that fails or
// only reads has no commit at all. These are all its sources:
//
//   - The attempt's own reads. The first is linearizable and sets the revision, and the others ask for that revision.
//     See [Attempt.load].
//   - The response to its own commit that has conflicted. The Else of that request has read all of it at the revision
//     of the response. See [Attempt.conflict].
//   - What another transaction has left in the queue: such a response, or the [Attempt.result] of a commit, whose
//     comparisons have proven its reads to hold up to its writes. Both transactions have the same client and scope, see
//     [queueKey], and only a state that is newer than the attempt's own counts. See [Attempt.awaitTurn].
//     A result assumes that a read returns what was put, as an attempt does for its own writes. A wrapper that masks
//     values breaks that, but to distrust all wrappers would cost their clients a conflict for nearly each commit.
//   - For a barrier that waits for one key, the event of its deletion. That proves that the key was absent at the revision
//     of the event, whichever other events were lost. See [waiter.after].
//
// Nothing else is taken from events, because a watch can lose some, and bypasses client.KV.
type snapshot struct {
	header *pb.ResponseHeader // nil: nothing was read yet
	known  cache
}

// errConflict ends an attempt that has to be repeated on newer values.
var errConflict = errors.New("conflict")

// abort is the panic by which a failed read leaves the function.
type abort struct{}

// run runs the function. It returns nil if the attempt can be committed.
//
// The methods of STM return no errors, so a read that fails leaves the function by a panic; see [Attempt.fail]. run recovers
// that panic, and returns the error.
func (a *Attempt) run(apply func(*Attempt) error) (err error) {
	a.reads = newCache()
	defer func() {
		a.finished.Store(true)
		if a.err == nil {
			return // if the function panics, its panic goes on
		}
		// The function may have recovered the abort and returned nil, or panicked by itself.
		err = a.err
		if r := recover(); r != nil && r != (abort{}) {
			panic(r)
		}
	}()
	a.prefetch()
	return apply(a)
}

// mustRun panics unless the function is running and no read has failed.
func (a *Attempt) mustRun() {
	if a.finished.Load() {
		panic("concurrency: use of an STM after its function has returned")
	}
	if a.err != nil { // the function has recovered the abort
		panic(abort{})
	}
}

// fail ends the function and makes run return err.
func (a *Attempt) fail(err error) {
	a.err = err
	panic(abort{})
}

// ended returns the error of the abort context, or context.Canceled if the client was closed.
func (a *Attempt) ended() error {
	if a.options.Ctx.Err() == nil && a.options.Conn.Closed() {
		return context.Canceled
	}
	return a.options.Ctx.Err()
}
