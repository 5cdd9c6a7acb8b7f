package workload

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/tests/robustness/history"
)

// Action is something that an operator does to a running system. Do tries to undo it before it returns, even if ctx has ended.
type Action struct {
	Name     string
	Disturbs bool                                                          // it affects calls that have nothing to do with it
	Do       func(r *Run, ctx context.Context, rnd *rand.Rand) (on string) `json:"-"`

	compacts bool // revisions at which transactions may be reading
}

// Actions lists the actions for which a client suffices.
var Actions = []Action{
	{Name: "delete a key", Do: (*Run).deleteKey},
	{Name: "delete a queue", Do: (*Run).deleteQueue},
	{Name: "replace a key", Do: (*Run).replaceKey},
	{Name: "revoke a lease", Do: (*Run).revokeLease},
	{Name: "compact", compacts: true, Do: (*Run).compact},
}

// EvictHolder deletes the first key of any queue, whereas the other actions prefer the oldest key of all.
var EvictHolder = Action{Name: "evict a holder", Do: (*Run).evictHolder}

// Act lets the operator act until ctx ends, with pauses of up to the given length.
func (r *Run) Act(ctx context.Context, longestPause time.Duration) {
	rnd := r.Rand("operator")
	for Pause(ctx, between(rnd, 0, longestPause)) {
		a := pick(rnd, r.Plan.Actions)
		f := history.Fault{What: a.Name, From: r.Now()}
		f.On = a.Do(r, ctx, rnd)
		f.To = r.Now()
		r.Record(f)
	}
}

// operatorContext returns the context of a call by the operator, which goes on after the end of the faults.
func operatorContext() (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.Background(), 10*time.Second)
}

// victim returns a key in a queue, in most cases the oldest one, and the zero value if all queues are empty.
func (r *Run) victim(rnd *rand.Rand) (k queuedKey) {
	keys := r.audit.queued()
	switch {
	case len(keys) == 0:
		return k
	case rnd.IntN(3) == 0:
		return pick(rnd, keys)
	}
	return keys[0]
}

func (r *Run) deleteKey(_ context.Context, rnd *rand.Rand) string {
	k := r.victim(rnd)
	if k.Token != 0 {
		r.take(k)
	}
	return k.key
}

func (r *Run) evictHolder(_ context.Context, rnd *rand.Rand) string {
	name := pick(rnd, r.names())
	for _, k := range r.audit.queued() {
		if k.Name == name {
			r.take(k)
			return k.key
		}
	}
	return ""
}

// take deletes a key, and reports whether a member has confirmed that it existed. It records a [history.Loss], because the
// owner notices that later. It repeats the call until a member answers or the operator's context ends.
func (r *Run) take(k queuedKey) bool {
	r.noteEvicted(k)
	ctx, cancel := operatorContext()
	defer cancel()
	for {
		resp, err := r.Operator.Txn(ctx).If(created(k.key, k.Token)).Then(clientv3.OpDelete(k.key)).Commit()
		if err == nil || ctx.Err() != nil {
			return err == nil && resp.Succeeded
		}
		Pause(ctx, 50*time.Millisecond)
	}
}

// An eviction is when the operator has asked for the deletion of a key in the queue of a name.
type eviction struct {
	name  string
	token int64
	at    time.Duration
}

// noteEvicted records that the operator is about to delete a key.
func (r *Run) noteEvicted(k queuedKey) {
	r.rec.Add(history.Record{Loss: &history.Loss{Name: k.Name, Token: k.Token, At: r.Now()}})

	r.mu.Lock()
	defer r.mu.Unlock()
	r.evicted[k.Lease] = append(r.evicted[k.Lease], eviction{k.Name, k.Token, r.Now()})
}

// mayHaveLostKeys reports whether the operator has deleted a key of the lease or revoked it so far, or the run can't tell.
func (r *Run) mayHaveLostKeys(lease int64) bool {
	if !r.Plan.knowsKeys() {
		return true
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.evicted[lease]) > 0 || r.revoked[lease].ordered != 0
}

// takenAway reports whether, by a time, the operator had set about deleting the key of an ownership or revoking its lease,
// or the run can't tell.
func (r *Run) takenAway(o ownership, by time.Duration) bool {
	if !r.Plan.knowsKeys() {
		return true
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	revoked := r.revoked[o.Lease].ordered
	hit := func(e eviction) bool { return e.at <= by && e.token == o.Token && slices.Contains(o.names(), e.name) }
	return revoked != 0 && revoked <= by || slices.ContainsFunc(r.evicted[o.Lease], hit)
}

// confirmsLoss reports whether the operator has revoked the lease, or since a time has deleted a key of it for one of the names.
func (r *Run) confirmsLoss(lease int64, names []string, since time.Duration) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	hit := func(e eviction) bool { return e.at >= since && slices.Contains(names, e.name) }
	return r.revoked[lease].ordered != 0 || slices.ContainsFunc(r.evicted[lease], hit)
}

// deleteQueue deletes several keys of a queue at one revision.
func (r *Run) deleteQueue(_ context.Context, rnd *rand.Rand) string {
	name := r.victim(rnd).Name
	var ops []clientv3.Op
	for _, k := range r.audit.queued() {
		if k.Name == name && len(ops) < 100 && (len(ops) == 0 || rnd.IntN(2) == 0) {
			r.noteEvicted(k)
			ops = append(ops, clientv3.OpTxn(
				[]clientv3.Cmp{created(k.key, k.Token)}, []clientv3.Op{clientv3.OpDelete(k.key)}, nil))
		}
	}
	ctx, cancel := operatorContext()
	defer cancel()
	if len(ops) > 0 {
		_, _ = r.Operator.Txn(ctx).Then(ops...).Commit()
	}
	return name
}

// replaceKey deletes a key, puts it again with the same name, and deletes that one after a while. If a fault prevents that,
// the key may stay until the faults are over; see [Run.unknownKeys].
func (r *Run) replaceKey(ctx context.Context, rnd *rand.Rand) string {
	k := r.victim(rnd)
	if k.Lease == 0 || !strings.HasPrefix(k.key, queues) {
		return ""
	}
	if !r.take(k) {
		return k.key
	}

	limited, cancel := operatorContext()
	defer cancel()
	before := r.Audited()
	put, err := r.Operator.Put(limited, k.key, k.Value, clientv3.WithLease(clientv3.LeaseID(k.Lease)))
	if err != nil { // the lease has ended, or the put may still be applied
		r.noteUnknown(position{k.Name, k.Lease}, revisions{before + 1, math.MaxInt64})
		return k.key
	}

	Pause(ctx, between(rnd, 0, 2*time.Second))
	k.Token = put.Header.Revision
	if deleted := r.take(k); !deleted {
		r.noteUnknown(position{k.Name, k.Lease}, revisions{k.Token, k.Token})
	}
	return k.key
}

func (r *Run) revokeLease(_ context.Context, rnd *rand.Rand) string {
	k := r.victim(rnd)
	if k.Lease == 0 {
		return ""
	}
	return r.revoke(k.Lease)
}

// revoke revokes a lease, and describes it.
func (r *Run) revoke(lease int64) string {
	r.rec.Add(history.Record{Loss: &history.Loss{Lease: lease, At: r.Now()}})
	r.noteRevoked(lease, false)
	ctx, cancel := operatorContext()
	defer cancel()
	if _, err := r.Operator.Revoke(ctx, clientv3.LeaseID(lease)); err != nil {
		return fmt.Sprintf("%x: %v", lease, err)
	}
	r.noteRevoked(lease, true)
	return strconv.FormatInt(lease, 16)
}

// revocation contains the times at which the operator asked for the revocation of a lease, and got the answer; 0: never.
type revocation struct{ ordered, done time.Duration }

func (r *Run) noteRevoked(lease int64, done bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	v := r.revoked[lease]
	v.ordered = cmp.Or(v.ordered, r.Now())
	if done {
		v.done = r.Now()
	}
	r.revoked[lease] = v
}

func (r *Run) revocationOf(lease int64) revocation {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.revoked[lease]
}

// compact compacts the store up to the last revision that was audited.
func (r *Run) compact(context.Context, *rand.Rand) string {
	ctx, cancel := operatorContext()
	defer cancel()
	rev := r.audit.seen()
	_, err := r.Operator.Compact(ctx, rev)
	return fmt.Sprintf("revision %d: %v", rev, err)
}
