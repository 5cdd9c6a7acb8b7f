package workload

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strings"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/tests/library"
	"example.com/etcd/concurrency/internal/tests/robustness/history"
)

// levels are in the order of both packages' constants.
var levels = []string{history.SerializableSnapshot, "Serializable", "RepeatableReads", history.ReadCommitted}

const (
	// snapshots is how many of them promise one snapshot to every attempt.
	snapshots = 2
	// validated is how many of them check at the commit what was read.
	validated = 3
)

func register(i int) string { return fmt.Sprintf("%s%d", registers, i) }

func (w *worker) anyRegister() string { return register(w.rnd.IntN(w.Plan.Registers)) }

// prefetch returns the keys in a third of the cases, and otherwise none. If several keys are prefetched, Get of upstream's
// package may return the value of another one, which is reported as a violation by that package.
func (w *worker) prefetch(keys ...string) []string {
	if w.rnd.IntN(3) == 0 {
		return keys
	}
	return nil
}

// appendTo adds to a list that it has read.
func (w *worker) appendTo(ctx context.Context) {
	key, value := w.anyRegister(), w.value()
	w.transact(ctx, "append", w.rnd.IntN(validated), func(a *attempt) {
		list := a.Get(key)
		a.Put(key, list[strings.LastIndexByte(list, ' ')+1:]+" "+value)
	}, w.prefetch(key)...)
}

// update reads some registers and writes others, whatever the values were.
func (w *worker) update(ctx context.Context) {
	value, from, to, also := w.value(), w.anyRegister(), w.anyRegister(), w.anyRegister()
	how, more := w.rnd.IntN(4), w.rnd.IntN(2) == 0
	w.transact(ctx, "update", w.rnd.IntN(validated), func(a *attempt) {
		switch how {
		case 0:
			a.Rev(from)
		case 1, 2:
			a.Get(from)
		}
		a.Put(to, value)
		if more {
			a.Get(also)
		}
	})
}

// remove deletes one register and writes another, whose value shows whether both was done.
func (w *worker) remove(ctx context.Context) {
	value, gone, to := w.value(), w.anyRegister(), w.anyRegister()
	how := w.rnd.IntN(3)
	w.transact(ctx, "remove", w.rnd.IntN(validated), func(a *attempt) {
		switch how {
		case 0:
			a.Rev(gone)
		case 1:
			a.GetBoth(gone, to)
		}
		a.Del(gone)
		if to != gone {
			a.Put(to, value)
		}
	}, w.prefetch(gone, to)...)
}

// read only reads.
func (w *worker) read(ctx context.Context) {
	keys := []string{w.anyRegister(), w.anyRegister(), w.anyRegister()}
	many := w.rnd.IntN(2) == 0
	w.transact(ctx, "read", w.rnd.IntN(validated), func(a *attempt) {
		if many {
			a.GetBoth(keys[0], keys[1])
			a.Rev(keys[2])
			return
		}
		for _, key := range keys {
			a.Get(key)
		}
	}, w.prefetch(keys[1:]...)...)
}

// weak reads and writes at ReadCommitted.
func (w *worker) weak(ctx context.Context) {
	value, from, to := w.value(), w.anyRegister(), w.anyRegister()
	w.transact(ctx, "weak", validated, func(a *attempt) {
		a.Get(from)
		a.Put(to, value)
	})
}

// transact runs f as a transaction with a random limit.
func (w *worker) transact(ctx context.Context, op string, level int, f func(a *attempt), prefetch ...string) {
	limit := between(w.rnd, 100*time.Millisecond, 20*time.Second)
	w.transactAs(ctx, call{op: op, limit: limit}, level, f, prefetch...)
}

// transactAs runs f as a transaction. What an attempt at a level with snapshots has read is recorded as a transaction
// of its own, even if the attempt was not committed.
func (w *worker) transactAs(ctx context.Context, c call, level int, f func(a *attempt), prefetch ...string) {
	begun := w.Now()
	record := func(a *attempt, writes map[string]string, unknown bool, rev int64) {
		w.rec.Add(history.Record{Txn: &history.Txn{
			Who: w.who, Level: levels[level], Call: begun, Return: w.Now(),
			Reads: a.reads, Revs: a.revs, Writes: writes, Unknown: unknown, Rev: rev, Snapshot: a.snapshot,
		}})
	}
	var last *attempt
	abandon := func() {
		if last != nil && level < snapshots && len(last.reads)+len(last.revs) > 0 {
			record(last, nil, false, 0)
		}
	}
	guards, owner := w.guards()
	var failure error // of the function, after its writes
	if w.oneIn(16) {
		failure = errWork
	}
	allowed, made := w.drawAttempts(c), 0
	pondering := w.drawPondering()
	var resp *clientv3.TxnResponse
	err := w.call(ctx, c, func(ctx context.Context) (err error) {
		resp, err = w.lib.Transact(w.client, func(s library.STM) error {
			abandon()
			made++
			last = w.newAttempt(s)
			if made == 1 { // later attempts are quick, or they might conflict for ever
				last.ponder = func() {
					w.noteSnapshot(last) // now, so that what others write meanwhile is known to be later
					Pause(ctx, pondering)
				}
			}
			f(last)
			w.noteSnapshot(last)
			return failure
		}, library.TxnOptions{Ctx: ctx, Level: level, Prefetch: prefetch, Guards: guards, Attempts: allowed})
		return err
	})
	w.checkRejection(c, owner, failure, err)
	w.checkAttempts(c, allowed, made, err)
	w.checkStarved(c, levels[level], Span{begun, w.Now()})

	switch {
	case last == nil: // no attempt was made
	case err == nil:
		rev := int64(0)
		if len(last.writes) > 0 {
			rev = resp.Header.Revision
		}
		record(last, last.writes, false, rev)
		w.checkGuard(owner, rev)
	case w.lib.Unknown(err) && len(last.writes) > 0:
		record(last, maps.Clone(last.writes), true, 0)
		abandon()
	default:
		w.deny(last.writes, err)
		abandon()
	}
}

// noteSnapshot records the latest revision that the first read of an attempt can have had.
func (w *worker) noteSnapshot(a *attempt) {
	if a.snapshot == 0 && len(a.reads) > 0 && w.Plan.knowsKeys() {
		a.snapshot = w.audit.seen()
	}
}

// drawPondering returns how long the function of a transaction works after each Get, so that others write in between.
func (w *worker) drawPondering() time.Duration {
	if w.rnd.IntN(2) == 0 {
		return 0
	}
	return min(w.think(), 250*time.Millisecond)
}

// drawAttempts returns the argument of WithMaxAttempts, or 0. A transaction that waits may run any number of times.
func (w *worker) drawAttempts(c call) int {
	if !w.here() || c.op == "wait" || w.rnd.IntN(4) != 0 {
		return 0
	}
	return pick(w.rnd, []int{1, 2, 5, 40})
}

// checkAttempts checks that a transaction has made no more attempts than allowed, and has given up only after the last.
// An attempt whose revision is compacted may end before its function runs.
func (w *worker) checkAttempts(c call, allowed, made int, err error) {
	gaveUp := errors.Is(err, concurrency.ErrConflict)
	if allowed == 0 && !gaveUp {
		return
	}

	early := gaveUp && made < allowed && !w.Plan.compacts()
	w.expect("attempt", made <= allowed && !early, "%s returned %v after %d of %d attempts", c.op, err, made, allowed)
}

// checkRejection checks that a transaction fails if its function has, and that it blames its guard only if the key of the
// owner is gone.
func (w *worker) checkRejection(c call, owner history.Life, failure, err error) {
	if failure != nil {
		w.expect("denied", err != nil, "%s has succeeded although its function had failed", c.op)
	}
	if errors.Is(err, concurrency.ErrGuardFailed) && w.Plan.knowsKeys() {
		_, gone := w.audit.goneAt(ownership{Name: owner.Name, Token: owner.Token, Lease: owner.Lease})
		w.expect("guard", gone || owner.Token == neverCreated, "%s returned %q, and none of its guards is false", c.op, err)
	}
}

// deny records the writes of a transaction that was not committed according to its error.
func (w *worker) deny(writes map[string]string, err error) {
	w.Run.mu.Lock()
	defer w.Run.mu.Unlock()
	for key, value := range writes {
		if strings.Contains(value, w.valuePrefix()) { // nobody else writes such a value
			w.tally.Judge("denied")
			w.denied[[2]string{key, value}] = fmt.Sprintf("%v: %v", w.who, err)
		}
	}
}

// committedAfterAll finds writes that were committed although the error of their transaction denies it.
func (r *Run) committedAfterAll(h history.History) (found []history.Violation) {
	for _, record := range h {
		if c := record.Commit; c != nil {
			if text, ok := r.denied[[2]string{c.Key, c.Value}]; ok {
				found = append(found, violation(r.Plan.Subject, "denied", c.At,
					"%s=%q was committed, though its transaction failed with %s", c.Key, c.Value, text))
			}
		}
	}
	return found
}

// checkStarved checks how long a transaction has taken, whether it was committed or not. It excuses those that a fault or
// a compaction may have delayed, and RepeatableReads: there, every attempt reads key after key again, while other clients
// write.
func (w *worker) checkStarved(c call, level string, during Span) {
	if !w.here() || c.op == "wait" {
		return
	}

	w.atTheEnd(func() {
		trip, silent, _ := w.unaffected(during)
		if silent > 0 || w.Plan.compacts() || level == "RepeatableReads" {
			w.Excused("starved")
			return
		}

		w.Judged("starved")
		if during.Length() > 5*time.Second+30*trip {
			w.violateAt("starved", during.To, "%s was not committed within %v without a fault, with round trips of up to %v",
				c.op, during.Length(), trip)
		}
	})
}

// neverCreated is a revision at which no key was created.
const neverCreated = 1

// guards returns a guard for some transactions: mostly that of a present owner, which may be false by the time of the commit,
// and sometimes one that is always false.
func (w *worker) guards() (guards []clientv3.Cmp, owner history.Life) {
	if !w.here() || w.rnd.IntN(8) != 0 {
		return nil, owner
	}
	seen, key := map[string]bool{}, ""
	for _, k := range w.audit.queued() {
		if !seen[k.Name] {
			seen[k.Name] = true
			owner, key = k.Life, k.key
		}
		outer, _, _ := strings.Cut(k.Name, history.Nested)
		seen[outer] = true
	}
	if owner.Token == 0 || w.rnd.IntN(4) == 0 {
		key, owner.Token = queues+"nobody", neverCreated
	}
	return []clientv3.Cmp{created(key, owner.Token)}, owner
}

// checkGuard records a write under a guard, which the history checks.
func (w *worker) checkGuard(owner history.Life, rev int64) {
	switch {
	case owner.Token == neverCreated:
		w.violate("write", "a transaction was committed at revision %d under a guard that is false", rev)
	case owner.Token != 0 && rev != 0:
		w.rec.Add(history.Record{Write: &history.Write{
			Who: w.who, Name: owner.Name, Token: owner.Token, Rev: rev, At: w.Now(),
		}})
	}
}

// attempt is an attempt at a transaction and what it has read and written.
type attempt struct {
	library.STM
	reads, writes map[string]string
	revs          map[string]int64
	snapshot      int64 // see history.Txn
	steps         *atomic.Int64
	ponder        func() // called after each Get
	violate       func(property, format string, args ...any)
}

func (w *worker) newAttempt(s library.STM) *attempt {
	w.Judged("attempt")
	return &attempt{
		STM: s, reads: map[string]string{}, writes: map[string]string{}, revs: map[string]int64{},
		steps: &w.steps, ponder: func() {}, violate: w.violate,
	}
}

// noteRead records what a register was read as. An attempt has to see its own writes, and the same value each time.
func (a *attempt) noteRead(key, value string) {
	if written, ok := a.writes[key]; ok {
		if written != value {
			a.violate("attempt", "%s was written as %q and read as %q", key, written, value)
		}
		return
	}
	a.reads[key] = value
}

// Get reads one key.
func (a *attempt) Get(key string) string {
	a.steps.Add(1)
	value := a.STM.Get(key)
	a.noteRead(key, value)
	a.ponder()
	return value
}

// GetBoth reads two keys in one call, which returns the value of the first, and then the second again.
func (a *attempt) GetBoth(first, second string) {
	a.steps.Add(1)
	value := a.STM.Get(first, second)
	if _, written := a.writes[first]; !written {
		a.reads[first] = value
	}
	a.Get(second)
}

// Rev reads a revision. It is that of the store, whatever the attempt has written.
func (a *attempt) Rev(key string) int64 {
	a.steps.Add(1)
	rev := a.STM.Rev(key)
	a.revs[key] = rev
	return rev
}

// Del deletes a key, which is recorded as a write of "".
func (a *attempt) Del(key string) {
	a.steps.Add(1)
	a.STM.Del(key)
	a.writes[key] = ""
}

// Put writes.
func (a *attempt) Put(key, value string) {
	a.steps.Add(1)
	a.STM.Put(key, value)
	a.writes[key] = value
}
