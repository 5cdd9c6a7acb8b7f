package concurrency

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	v3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/retry"
)

// queue is the queue under a prefix as one participant uses it, with the calls of the participant. key.go decides
// what the responses mean, and slot.go which handle may own or delete a ticket.
//
// All handles of a session are one participant, unless the participant has a number. A [MultiMutex] waits in several
// queues and has to own in all of them at once.
type queue struct {
	session *Session
	prefix  string
	further *[]string // prefixes of the further queues; a pointer, so that a Mutex is comparable, as upstream's is
	rule    rule
	number  string // distinguishes participants of one session; "" for the one that all its handles share
}

// newQueue adds one "/" to the name, as upstream's package does.
func newQueue(s *Session, name string) queue {
	if s == nil {
		panic("concurrency: nil session")
	}
	return queue{session: s, prefix: name + "/"}
}

// numbered returns the queue for a participant of its own, with the rule. Its number is random, because other
// processes may have used the lease before.
func (q queue) numbered(r rule) queue {
	q.rule = r
	q.number = "/" + strconv.FormatUint(rand.Uint64(), 16)
	return q
}

// mustInit panics for the queue of a zero value.
func (q queue) mustInit() {
	if q.session == nil {
		panic("concurrency: a lock or an election that its constructor did not return")
	}
}

func (q queue) lease() *lease {
	q.mustInit()
	if q.session.lease == nil {
		// Constructors accept such a session, because they make no call.
		panic("concurrency: a session that NewSession did not return")
	}
	return q.session.lease
}

// prefixes returns those of all queues of the participant.
func (q queue) prefixes() []string {
	all := []string{q.prefix}
	if q.further != nil {
		all = append(all, *q.further...)
	}
	return all
}

// key returns the participant's key. That of a session's handles is the same as in upstream's package, so that
// processes with either package exclude each other.
func (q queue) key() string {
	return q.prefix + q.rule.kind + hexID(q.session.id) + q.number
}

// keys returns the keys in all queues of the participant whose first one is key.
func (q queue) keys(key string) []string {
	all := []string{key}
	for _, prefix := range q.prefixes()[1:] {
		all = append(all, prefix+strings.TrimPrefix(key, q.prefix)) // the rest is the same in all queues
	}
	return all
}

// tickets returns those in all queues that belong to t. One transaction puts them, so they have one revision.
func (q queue) tickets(t ticket) (all []ticket) {
	for _, key := range q.keys(t.key) {
		all = append(all, ticket{key, t.rev})
	}
	return all
}

// ownParts returns the ranges with the keys of the participant whose first one is key.
func (q queue) ownParts(key string) (ranges []keyRange) {
	for _, key := range q.keys(key) {
		ranges = append(ranges, keyRange{from: key})
	}
	return ranges
}

// relevant returns what has to be read to know what blocks the participant with the keys.
func (q queue) relevant(own []string) (ranges []keyRange) {
	for _, prefix := range q.prefixes() {
		// If the name of one lock is below that of another, both keys are in one queue. The newest keys are read, so
		// the participant's own must not count in the limit.
		within := 0
		for _, key := range own {
			if strings.HasPrefix(key, prefix) {
				within++
			}
		}
		ranges = append(ranges, q.rule.relevant(prefix, within)...)
	}
	return ranges
}

// newJoin returns the transaction by which the participant joins its queues.
func (q queue) newJoin(value string) join {
	q.mustInit()
	own := q.keys(q.key())
	return makeJoin(own, q.prefix, value, q.session.id, q.rule, q.relevant(own))
}

// lockJoin returns the transaction by which a lock joins its queues. The values identify the session.
func (q queue) lockJoin() join {
	q.mustInit()
	return q.newJoin(q.session.identity)
}

// neverOwner returns a comparison that is false, for a handle that owns nothing. It needs a key, because the server
// rejects a transaction that compares an empty one.
func (q queue) neverOwner() v3.Cmp {
	if q.session == nil {
		return v3.Compare(v3.CreateRevision(""), "=", 0) // like that of upstream's zero Mutex
	}
	return v3.Compare(v3.CreateRevision(q.key()), "<", 0)
}

// acquire joins the queue and waits until the participant owns. It returns the grant, and the header of the response
// that has proved it. If it fails, it deletes the ticket, unless other handles of the session own or wait with it.
//
// Its errors are
//
//   - rpctypes.ErrLeaseNotFound if the lease was lost before;
//   - [ErrSessionExpired] if the ticket or the lease is lost during the wait;
//   - [ErrLocked] for a join that does not wait;
//   - ctx's own;
//   - permanent ones of etcd, bare.
//
// If an error says that the lease is lost, the session has ended.
func (q queue) acquire(ctx context.Context, txn join) (*grant, *pb.ResponseHeader, error) {
	var g *grant
	v, err := q.participate(ctx, txn, func() (v view, err error) {
		g, v, err = q.obtain(ctx, txn)
		return v, err
	})
	if err != nil {
		return nil, nil, err
	}
	return g, v.header, nil
}

// participate calls obtain, which joins a queue and waits there. The view of obtain has its ticket after an error,
// too, and participate deletes that ticket if it fails. For its errors see [queue.acquire].
func (q queue) participate(ctx context.Context, txn join, obtain func() (view, error)) (v view, err error) {
	checkContext(ctx)
	l := q.lease()
	l.use()
	defer l.unuse()
	if err := q.checkLease(); err != nil {
		return view{}, err
	}
	q.enter(txn)
	// A hook of the trace may panic, or the client. Then nothing is known of the key, as after a call without an answer.
	v.mine, err = ticket{key: txn.key}, context.Canceled
	defer func() { q.exit(txn, v.mine, err) }()
	if v, err = obtain(); err == nil {
		err = l.loss() // it may have been lost before the ticket owned
	}
	if err != ErrSessionExpired {
		return v, err
	}
	// The key is gone, or is deleted with the lease. Of several keys some may be left.
	if q.further == nil {
		v.mine = ticket{}
	}
	return v, q.verifyLease(ctx)
}

// obtain joins the queue and waits until its ticket owns. Its view has the ticket after an error, too.
func (q queue) obtain(ctx context.Context, txn join) (g *grant, v view, err error) {
	// A former process may have left keys to the lease. It is enough to delete them once.
	inherited := q.lease().since != 0
	for {
		v, err = q.join(ctx, txn)
		if inherited && (err == ErrLocked || err == nil && q.mayInherit(v)) {
			inherited = false
			if q.deleteInherited(ctx) && err == ErrLocked {
				continue
			}
		}
		if err == nil {
			q.traceJoined(ctx, v)
		}
		switch {
		case err != nil || v.owns():
		case txn.onlyIfFree:
			err = ErrLocked // and exit deletes the key
		default:
			v, err = q.wait(ctx, v)
		}
		// Another handle may decide to delete the ticket at any time before this, and not after it.
		deleting := false
		q.lease().slots.at(txn.key, func(s *slot) {
			deleting = s.isDeleting(v.mine)
			if err != nil {
				return
			}
			if g = s.grant(v.mine); g != nil {
				g.claimed = false // the view has proved it
				g.holders++
			}
			q.traceGranted(ctx, g)
		})
		switch {
		case err == nil && g == nil:
		case err == ErrSessionExpired && deleting && q.lease().loss() == nil:
		default:
			return g, v, err
		}
		// The ticket was released by another handle, so this one needs a new ticket.
	}
}

// join sends the transaction of the join until the participant has a ticket. Its view has the ticket, and those ahead.
//
// It returns [ErrLocked] if the join does not wait and others own. If the call was not answered, the view is empty,
// because the slot remembers that a ticket may exist. After any other error the view has the ticket that exists.
func (q queue) join(ctx context.Context, txn join) (v view, err error) {
	for {
		var found *mvccpb.KeyValue
		switch v, found, err = q.joinOnce(ctx, txn); {
		case err != nil:
			return v, err
		case v.mine != ticket{}:
		case v.rule.blocks(v.prefix, v.ahead):
			return view{}, ErrLocked
		default:
			txn = txn.besideOthers(v.header.Revision)
			continue
		}
		deleting := false
		q.lease().slots.at(txn.key, func(s *slot) { deleting = s.isDeleting(v.mine) })
		if !deleting && found != nil {
			v, deleting, err = q.resumeTicket(ctx, txn, v, found)
		}
		if !deleting {
			return v, err
		}
		// The key that was found is being deleted by a call without an answer. Delete it here, and join again.
		if _, err := q.remove(ctx, v.mine); err != nil && err != ErrSessionExpired {
			return v, err
		}
	}
}

// joinOnce sends the transaction until it is answered. It also returns the participant's key if that existed.
func (q queue) joinOnce(ctx context.Context, txn join) (v view, found *mvccpb.KeyValue, err error) {
	l := q.lease()
	resp, err := ask(ctx, l, func(ctx context.Context) (*v3.TxnResponse, error) {
		resp, err := l.client.Txn(ctx).If(txn.absent...).Then(txn.then...).Else(txn.els...).Commit()
		if err != nil && !retry.Answered(err) {
			// A server may still carry it out, even after another call was answered and the lock was released.
			l.late.add(q)
			l.slots.at(txn.key, func(s *slot) { s.orphaned = true })
		}
		return resp, err
	})
	if err != nil {
		return view{}, nil, err
	}
	v, found = txn.joined(resp)
	return v, found, nil
}

// resumeTicket continues with a ticket of the session that a join has found. It reads who is ahead, and gives the key
// the value of the join. If the ticket is gone from any of its queues, it reports that the rest has to be deleted.
func (q queue) resumeTicket(
	ctx context.Context, txn join, v view, found *mvccpb.KeyValue,
) (_ view, deleting bool, err error) {
	if !v.complete { // it is not the head
		v, err = q.readAhead(ctx, v.mine)
	}
	switch {
	case err == ErrSessionExpired:
		// Every handle that owned by the ticket has lost it.
		q.lease().slots.at(txn.key, func(s *slot) {
			s.markDeleting(v.mine)
			s.forget(v.mine.rev)
		})
		return v, true, nil
	case err == nil && txn.onlyIfFree && !v.owns():
		return view{}, false, ErrLocked
	case err == nil && txn.setsValue:
		v, err = q.setValue(ctx, v, found, txn.value)
	}
	return v, false, err
}

// setValue gives the session's key the value. It overwrites only what it has read, so that a write that arrives
// late does not undo a later one, for instance a proclamation.
func (q queue) setValue(ctx context.Context, v view, found *mvccpb.KeyValue, value string) (view, error) {
	for l := q.lease(); string(found.Value) != value; {
		resp, err := ask(ctx, l, func(ctx context.Context) (*v3.TxnResponse, error) {
			return l.client.Txn(ctx).
				If(v3.Compare(v3.ModRevision(v.mine.key), "=", found.ModRevision)).
				Then(v3.OpPut(v.mine.key, value, v3.WithLease(q.session.id))).
				Else(v3.OpGet(v.mine.key)).Commit()
		})
		if err != nil {
			return v, err
		}
		if v.owns() {
			v.header = resp.Header // the ticket owned at that revision, too
		}
		if resp.Succeeded {
			break
		}
		kvs := resp.Responses[0].GetResponseRange().Kvs
		if !v.mine.firstOf(kvs) {
			return v, ErrSessionExpired
		}
		found = kvs[0] // somebody else has written a value
	}
	return v, nil
}

// readAhead reads who is ahead of mine. It returns [ErrSessionExpired] if mine is gone from any of its queues.
//
// The read is linearizable. A serializable read at the revision of an event could fail, because the server
// sends the events of a revision a moment before it can read that revision (End in
// server/storage/mvcc/watchable_store_txn.go).
func (q queue) readAhead(ctx context.Context, mine ticket) (view, error) {
	v, ranges := view{rule: q.rule, prefix: q.prefix, mine: mine}, q.relevant(q.keys(mine.key))
	relevant := len(ranges)
	if !q.rule.includesOwnKey() {
		ranges = append(ranges, q.ownParts(mine.key)...)
	}
	read, header, err := q.read(ctx, ranges, mine.rev)
	if err != nil {
		return v, err
	}
	if v.header = header; !q.among(mine, read) {
		return v, ErrSessionExpired
	}
	v.add(ranges, read[:relevant])
	return v, nil
}

// leave deletes the ticket by which a handle owned. It returns [ErrSessionExpired] if the ownership was lost before. If
// the lease was lost, there is no header. After any other error the deletion continues in the background, because the
// ticket blocks everybody behind it.
func (q queue) leave(ctx context.Context, t ticket) (*pb.ResponseHeader, error) {
	l := q.lease()
	l.use()
	defer l.unuse()
	// Decided before the call, so that no other handle is granted the ticket from now on.
	l.slots.at(t.key, func(s *slot) { s.markDeleting(t) })
	header, err := q.remove(ctx, t)
	failed := err != nil && err != ErrSessionExpired
	l.slots.at(t.key, func(s *slot) {
		// The handle has a reference to its grant, with which it can repeat the release.
		s.forget(t.rev)
		if failed {
			s.cleanups++
		}
	})
	if failed {
		q.clean(t)
	}
	return header, err
}

// remove deletes the ticket, and never a later one with the same key. The deletion has to be decided in the slot before.
// If the ticket was gone already, remove returns [ErrSessionExpired].
func (q queue) remove(ctx context.Context, t ticket) (*pb.ResponseHeader, error) {
	l := q.lease()
	present, then, els := q.removal(t)
	var calls atomic.Int64 // any of them may have deleted the ticket
	resp, err := ask(ctx, l, func(ctx context.Context) (*v3.TxnResponse, error) {
		calls.Add(1)
		return l.client.Txn(ctx).If(present...).Then(then...).Else(els...).Commit()
	})
	switch {
	case err != nil:
		return nil, err
	case !resp.Succeeded && calls.Load() == 1:
		return resp.Header, ErrSessionExpired
	}
	return resp.Header, nil
}

// removal returns the transaction that deletes the ticket. It succeeds if the ticket was in all its queues.
// Otherwise it deletes what is left.
func (q queue) removal(t ticket) (present []v3.Cmp, then, els []v3.Op) {
	for _, t := range q.tickets(t) {
		present = append(present, t.exists())
		then = append(then, v3.OpDelete(t.key))
		if q.further != nil {
			els = append(els, v3.OpTxn([]v3.Cmp{t.exists()}, []v3.Op{v3.OpDelete(t.key)}, nil))
		}
	}
	return present, then, els
}

// ask makes a call that is of no use without the lease, see [retry.Do]. If ctx, the client or the lease ends before the
// answer, it returns the error of ctx or of [lease.loss]. If the answer is that the lease does not exist, the session
// has ended.
func ask[R any](ctx context.Context, l *lease, call func(context.Context) (R, error)) (R, error) {
	bound, cancel := retry.Join(ctx, l.lost)
	defer cancel()
	answer, err := retry.Do(bound, l.patience(), l.state.onRetry(ctx, l.trace), call)
	switch {
	case err == nil:
	case ctx.Err() != nil:
		err = ctx.Err()
	case l.loss() != nil: // which may have caused the error of the call
		err = l.loss()
	case errors.Is(err, rpctypes.ErrLeaseNotFound):
		l.leaseNotFound()
	}
	return answer, err
}

// read reads the ranges at one revision, without tickets newer than upTo, if that is not 0. The read is linearizable.
func (q queue) read(ctx context.Context, ranges []keyRange, upTo int64) ([][]*mvccpb.KeyValue, *pb.ResponseHeader, error) {
	l := q.lease()
	if len(ranges) == 1 {
		resp, err := ask(ctx, l, func(ctx context.Context) (*v3.GetResponse, error) {
			return retry.KV(l.client).Get(ctx, ranges[0].from, ranges[0].upTo(upTo)...)
		})
		if err != nil {
			return nil, nil, err
		}
		return [][]*mvccpb.KeyValue{resp.Kvs}, resp.Header, nil
	}
	resp, err := ask(ctx, l, func(ctx context.Context) (*v3.TxnResponse, error) {
		return l.client.Txn(ctx).Then(reads(ranges, upTo)...).Commit()
	})
	if err != nil {
		return nil, nil, err
	}
	return keysOf(resp.Responses), resp.Header, nil
}

// among reports whether the ticket is among the keys that were read, in all its queues.
func (q queue) among(t ticket, read [][]*mvccpb.KeyValue) bool {
	kvs := slices.Concat(read...)
	for _, t := range q.tickets(t) {
		if !t.among(kvs) {
			return false
		}
	}
	return true
}

// find returns the ticket with the key, or none. It also finds one that is gone from some of its queues.
func (q queue) find(ctx context.Context, key string) (ticket, error) {
	read, _, err := q.read(ctx, q.ownParts(key), 0)
	if kvs := slices.Concat(read...); err == nil && len(kvs) > 0 {
		return ticket{key, kvs[0].CreateRevision}, nil
	}
	return ticket{}, err
}

// checkLease returns rpctypes.ErrLeaseNotFound if the session's lease is already lost, as etcd would if we asked it.
func (q queue) checkLease() error {
	err := q.lease().loss()
	if err == ErrSessionExpired {
		err = rpctypes.ErrLeaseNotFound
	}
	return err
}

// verifyLease asks whether the lease exists, after its key was found deleted. If it does not, it ends the session. It
// returns [ErrSessionExpired] in both cases, or the error of ctx if that ends before the answer.
func (q queue) verifyLease(ctx context.Context) error {
	l := q.lease()
	if l.loss() != nil {
		return ErrSessionExpired
	}
	resp, err := ask(ctx, l, func(ctx context.Context) (*v3.LeaseTimeToLiveResponse, error) {
		return retry.Lease(l.client).TimeToLive(ctx, l.id)
	})
	switch {
	case err == nil && resp.TTL < 0: // the lease does not exist
		l.leaseNotFound()
	case ctx.Err() != nil:
		return ctx.Err()
	}
	return ErrSessionExpired
}

// lossCause returns the reason why an ownership was lost whose key is gone. If the deadline has passed, the key was
// deleted with its lease, although the timer may not have run yet.
func (q queue) lossCause() error {
	q.lease().expire()
	if cause := context.Cause(q.lease().lost); cause != nil {
		return cause
	}
	return ErrKeyDeleted
}
