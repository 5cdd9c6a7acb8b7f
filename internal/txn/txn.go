// Package txn runs functions as optimistic transactions on etcd.
//
// An [Attempt] reads keys and ranges, collects writes, and commits them in one etcd transaction that compares
// what was read. If the comparisons fail, the function runs again, on the values in the response. [Run] is this
// loop.
//
// The package relies on etcd alone to find conflicts. [Contention] only avoids commits that would fail, and the
// watches of a blocked transaction only decide when it runs again.
package txn

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	v3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/contexts"
	"example.com/etcd/concurrency/internal/retry"
	"example.com/etcd/concurrency/internal/watch"
)

var (
	// ErrCommitUnknown is wrapped by an error of [Run] if the commit may have been carried out.
	ErrCommitUnknown = errors.New("concurrency: the outcome of the commit is unknown")
	// ErrGuardFailed is returned by [Run] if a comparison of Options.Guards was false at the commit.
	ErrGuardFailed = errors.New("concurrency: a guard of the transaction does not hold")
	// ErrConflict is wrapped by an error of [Run] after Options.MaxConflicts conflicts.
	ErrConflict = errors.New("concurrency: the transaction conflicts with others")
	// ErrBlocked is in the [Report] of an attempt that ended with Retry.
	ErrBlocked = errors.New("concurrency: the transaction waits for a change")
)

// Level is an isolation level, described by how a transaction reads and what its commit checks.
type Level struct {
	Snapshot    bool // all reads are of one revision
	CheckReads  bool // keys read must be unchanged at the commit
	CheckWrites bool // keys only written must be unchanged since the snapshot
}

// The isolation levels.
var (
	SerializableSnapshot = Level{Snapshot: true, CheckReads: true, CheckWrites: true}
	Serializable         = Level{Snapshot: true, CheckReads: true}
	RepeatableReads      = Level{CheckReads: true}
	ReadCommitted        = Level{}
)

// Options configure a transaction.
type Options struct {
	Level           Level
	Ctx             context.Context // ends the transaction
	Prefetch        []string
	PrefetchRanges  []Interval
	Guards          []v3.Cmp
	MaxOps          int           // the most operations that etcd accepts in a commit; 0: unknown
	MaxConflicts    int           // after this many conflicts, Run returns ErrConflict; 0: no limit
	FailoverTimeout time.Duration // how long a transaction that waits in Retry may miss a change

	// Only package barrier sets these options.
	Patient      bool // reads are retried without a limit
	SeesDeletion bool // if the function waits for one key and that is deleted, it runs again without a read

	OnAttempt func(Report)                 // called after every attempt; may be nil
	OnRetry   func(context.Context, error) // called when a request is sent again; may be nil

	Conn       *retry.Client
	Watches    *watch.Watches
	Contention *Contention // shared by all transactions of the client
}

// Report describes an attempt that has ended.
type Report struct {
	Number                      int // from 1
	Err                         error
	Keys                        []string // the keys over which the attempt has conflicted
	Paused, Reading, Committing time.Duration
}

// Run runs apply until an attempt commits, and returns the response to the commit.
//
// It runs apply again only if the attempt has certainly written nothing: after a conflict, or after Retry. Any other error
// ends the transaction, in particular ErrCommitUnknown; see [Attempt.send].
func Run(client *v3.Client, apply func(*Attempt) error, o Options) (*v3.TxnResponse, error) {
	deadline, _ := o.Ctx.Deadline()
	contender := &contender{Contention: o.Contention, scope: contexts.ScopeOf(o.Ctx), deadline: deadline}
	defer contender.leave()

	state := retryState{batch: cmp.Or(o.MaxOps, defaultBatch), page: defaultPage, contender: contender}
	leasing := isLeasing(client.KV)
	for {
		a := &Attempt{options: o, began: time.Now(), leasing: leasing, retryState: state}
		if err := a.ended(); err != nil {
			return nil, err
		}

		err := a.run(apply)
		if a.declined(err) { // it won't write, so the client's other transactions must not wait for it
			contender.withdraw()
		}
		var resp *v3.TxnResponse
		if err == nil {
			resp, err = a.commit()
		}

		switch err = a.finish(err); err {
		case errConflict: // run again at once
		case errRetry: // run again when something that the attempt has read has changed
			if err = a.wait(); err != nil {
				return nil, err
			}
		default:
			return resp, err
		}
		state = a.retryState
	}
}

// maxLostRevisions is how many attempts in a row may lose their revision, unless Options.MaxConflicts or Options.Patient is
// set. A function that takes longer than etcd keeps revisions would otherwise run for ever.
const maxLostRevisions = 5

// finish counts the attempt, which has ended with err, and reports it to OnAttempt. It returns ErrConflict with
// the keys if there have been too many conflicts, etcd's error after maxLostRevisions, and otherwise err.
func (a *Attempt) finish(err error) error {
	if a.revisionLost == nil {
		a.lostRevisions = 0
	} else {
		a.lostRevisions++
	}
	if err == errConflict && a.lostRevisions >= maxLostRevisions && a.options.MaxConflicts == 0 && !a.options.Patient {
		err = a.revisionLost
	}

	a.attempts++
	a.report.Number, a.report.Err = a.attempts, err
	a.report.Paused += a.blocked
	a.blocked = 0

	last := false
	switch err {
	case errConflict:
		a.conflicts++
		last = a.conflicts == a.options.MaxConflicts
		a.report.Err = ErrConflict
		if last || a.options.OnAttempt != nil {
			a.report.Keys = a.conflictKeys()
		}
	case errRetry:
		a.report.Err = ErrBlocked
	}
	if last {
		err = a.tooManyConflicts() // before OnAttempt, which may modify report.Keys
	}
	if a.options.OnAttempt != nil {
		a.options.OnAttempt(a.report)
	}
	return err
}

// tooManyConflicts returns an error that wraps ErrConflict and names the cause of the last conflict.
func (a *Attempt) tooManyConflicts() error {
	switch {
	case a.revisionLost != nil:
		return fmt.Errorf("%w: %d attempts, the last one because its revision is gone: %v",
			ErrConflict, a.conflicts, a.revisionLost)
	case len(a.report.Keys) > 0:
		return fmt.Errorf("%w: %d attempts, the last one over %s", ErrConflict, a.conflicts, abbreviate(a.report.Keys))
	default:
		return fmt.Errorf("%w: %d attempts", ErrConflict, a.conflicts)
	}
}

// conflictKeys returns the keys over which the attempt has conflicted. At an isolation level without a snapshot, it returns
// all keys that the attempt has read, because the response to the commit has no values to compare them with.
func (a *Attempt) conflictKeys() (keys []string) {
	switch {
	case a.revisionLost != nil: // a compaction or a restore is to blame, and no key
		return nil
	case a.header == nil:
		for _, s := range a.reads.spans.all() {
			keys = append(keys, s.String())
		}
		keys = append(keys, slices.Collect(maps.Keys(a.reads.keys))...)
	default:
		keys = differences(&a.reads, &a.known)
	}
	if len(keys) == 0 { // no read has changed, so the conflict was over a key that was only written
		for _, w := range a.writes.log {
			keys = append(keys, w.begin)
		}
	}
	slices.Sort(keys)
	return slices.Clip(slices.Compact(keys))
}

// abbreviate lists the first names and counts the others. It quotes those that are not plain text.
func abbreviate(names []string) string {
	const shown = 10
	var texts []string
	for _, name := range names[:min(shown, len(names))] {
		if !utf8.ValidString(name) || strings.ContainsFunc(name, func(r rune) bool { return !strconv.IsPrint(r) }) {
			name = strconv.Quote(name)
		}
		texts = append(texts, name)
	}

	text := strings.Join(texts, ", ")
	if more := len(names) - shown; more > 0 {
		text += fmt.Sprintf(" and %d more", more)
	}
	return text
}
