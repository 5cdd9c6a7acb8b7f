package concurrency

import (
	"context"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	v3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/batch"
)

// queue is the queue under a prefix as one participant uses it, with the calls of the participant.
// key.go decides what the responses mean, and slot.go which handle may own or delete a ticket.
//
// All handles of a session are one participant, unless the participant has a number. A [MultiMutex]
// waits in several queues and has to own in all of them at once.
type queue struct {
	session *Session
	prefix  string
	further *[]string // prefixes of the further queues; a pointer, so that a Mutex is comparable, as upstream's is
	rule    rule
	number  string         // distinguishes participants of one session; "" for the one that all its handles share
	batcher *batch.Batcher // only for [Locks]
}

// newQueue adds one "/" to the name, as upstream's package does.
func newQueue(s *Session, name string) queue {
	if s == nil {
		panic("concurrency: nil session")
	}
	return queue{session: s, prefix: name + "/"}
}

// numbered returns the queue for a participant of its own, with the rule.
func (q queue) numbered(r rule) queue {
	q.rule = r
	q.number = "/" + strconv.FormatUint(firstNumber+numbersUsed.Add(1), 16)
	return q
}

// The numbers of participants begin at random, because other processes may have used the lease
// before. They have 16 digits and rise, so the keys of a lease sort by age; see [waiter.approachPermit].
var (
	firstNumber = 1<<62 + rand.Uint64N(1<<63)
	numbersUsed atomic.Uint64
)

// mustInit panics for the queue of a zero value.
func (q queue) mustInit() {
	if q.session == nil {
		panic("concurrency: use of uninitialized lock or election; create it with its New function")
	}
}

func (q queue) lease() *lease {
	q.mustInit()
	if q.session.lease == nil {
		// Constructors accept such a session, because they make no request.
		panic("concurrency: use of uninitialized Session; create it with NewSession")
	}
	return q.session.lease
}

func (q queue) slots() *slots {
	q.lease()
	return q.session.slots
}

// prefixes returns the prefixes of all queues of the participant.
func (q queue) prefixes() []string {
	all := []string{q.prefix}
	if q.further != nil {
		all = append(all, *q.further...)
	}
	return all
}

// key returns the participant's key. The key of a session's handles is the same as in upstream's
// package, so that processes with either package exclude each other.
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

// tickets returns those in all queues that belong to t. One transaction puts them, so they have one
// revision.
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

// relevant returns what has to be read to know what blocks the participant. own are its keys, if
// they exist.
func (q queue) relevant(own []string) (ranges []keyRange) {
	if q.further == nil {
		return q.rule.relevant(q.prefix, len(own))
	}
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
	return join{
		leaseID: q.session.id, key: own[0], own: own, prefix: q.prefix, rule: q.rule, relevant: q.relevant(nil), value: value,
	}
}

// lockJoin returns the transaction by which a lock joins its queues. The values identify the session.
func (q queue) lockJoin() join {
	q.mustInit()
	return q.newJoin(q.session.identity)
}

// neverOwner returns a comparison that is false, for a handle that owns nothing. It needs a key,
// because the server rejects a transaction that compares an empty one.
func (q queue) neverOwner() v3.Cmp {
	if q.session == nil {
		return v3.Compare(v3.CreateRevision(""), "=", 0) // as for upstream's zero Mutex
	}
	return v3.Compare(v3.CreateRevision(q.key()), "<", 0)
}

// readAhead reads who is ahead of mine. It returns [ErrSessionExpired] if mine is gone from any of
// its queues.
//
// The read is linearizable. A serializable read at the revision of an event could fail, because the
// server sends the events of a revision a moment before it can read that revision (End in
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

// read reads the ranges at one revision, without tickets newer than upTo, if that is not 0. The
// read is linearizable.
func (q queue) read(ctx context.Context, ranges []keyRange, upTo int64) ([][]*mvccpb.KeyValue, *pb.ResponseHeader, error) {
	l := q.lease()
	if len(ranges) == 1 {
		resp, err := request(ctx, l, func(ctx context.Context) (*v3.GetResponse, error) {
			return l.state.conn.KV().Get(ctx, ranges[0].from, ranges[0].upTo(upTo)...)
		})
		if err != nil {
			return nil, nil, err
		}
		return [][]*mvccpb.KeyValue{resp.Kvs}, resp.Header, nil
	}
	resp, err := request(ctx, l, func(ctx context.Context) (*v3.TxnResponse, error) {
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

// checkLease returns rpctypes.ErrLeaseNotFound if the session's lease is already lost, as etcd
// would if we asked it.
func (q queue) checkLease() error {
	err := q.lease().loss()
	if err == ErrSessionExpired {
		err = rpctypes.ErrLeaseNotFound
	}
	return err
}

// verifyLease asks whether the lease exists, after its key was found deleted. If it does not, it
// ends the session. It returns [ErrSessionExpired] in both cases, or the error of ctx if that ends
// before the response.
func (q queue) verifyLease(ctx context.Context) error {
	l := q.lease()
	if l.loss() != nil {
		return ErrSessionExpired
	}
	resp, err := request(ctx, l, func(ctx context.Context) (*v3.LeaseTimeToLiveResponse, error) {
		return l.state.conn.Lease().TimeToLive(ctx, l.id)
	})
	switch {
	case err == nil && resp.TTL < 0: // the lease does not exist
		l.leaseNotFound()
	case ctx.Err() != nil:
		return ctx.Err()
	}
	return ErrSessionExpired
}

// lossCause returns the reason why an ownership was lost whose key is gone. If the deadline has
// passed, the key was deleted with its lease, although the timer may not have run yet.
func (q queue) lossCause() error {
	q.lease().expire()
	if cause := context.Cause(q.lease().lost); cause != nil {
		return cause
	}
	return ErrKeyDeleted
}

// verifiedLossCause is like lossCause, but first asks whether the key was deleted with its lease.
func (q queue) verifiedLossCause(ctx context.Context) error {
	_ = q.verifyLease(ctx)
	return q.lossCause()
}
