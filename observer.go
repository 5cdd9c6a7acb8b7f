package concurrency

import (
	"bytes"
	"cmp"
	"context"
	"iter"
	"slices"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	v3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/retry"
	"example.com/etcd/concurrency/internal/watch"
)

// Observe returns a channel of the leaders and their values. It begins with the current leader and
// continues in the order of revisions. Each response has one KeyValue, which was the leader's at the
// revision in the header. The channel does not report that there is no leader; [Election.Leaders] does.
//
// A slow reader skips intermediate values. It still receives the latest one, and up to 16 last
// values of former leaders are kept for it. But Observe is not a complete history: after a lost
// connection, or when a term is shorter than a round trip to etcd, it may continue with the current
// leader and skip what happened in between, including last values.
//
// Transient errors are retried. The channel is closed when ctx is done, when the client is closed, or
// when a permanent error, such as a missing permission, prevents reading the election.
func (e *Election) Observe(ctx context.Context) <-chan *v3.GetResponse {
	checkContext(ctx)
	o := e.observer()
	// The channel has no buffer, because a buffered leader may be outdated when it is received.
	out := make(chan *v3.GetResponse)
	go func() {
		defer close(out)
		_ = o.observe(ctx, out) // the channel can't report why it ends
	}()
	return out
}

// Leader returns the leader's key and value, in one request. It returns [ErrElectionNoLeader] if there is
// no leader. Otherwise it fails with ctx.Err() or the error from etcd.
// [LeaderOf] does the same without a session.
func (e *Election) Leader(ctx context.Context) (*v3.GetResponse, error) {
	checkContext(ctx)
	return e.observer().leader(ctx)
}

// Leader is the leader of an election at one revision. The zero Leader means that there is none; see
// [Leader.Vacant].
type Leader struct {
	Key      string // in etcd
	Rev      int64  // create revision of the key; increases with every change of the leader
	Value    string // as campaigned with or proclaimed
	Revision int64  // at which the leader was observed
}

// Vacant reports whether there is no leader.
func (l Leader) Vacant() bool { return l.Key == "" }

// Leaders returns an iterator over the leaders and their values. It begins with the present state and
// continues in the order of revisions. If there is no leader, it yields the zero [Leader]. A slow loop
// misses intermediate states, but never the latest one.
//
// Transient errors are retried. The last pair has the error that ended the iteration: ctx.Err(),
// [context.Canceled] if the client was closed, or a permanent error from etcd. The watch ends with the
// loop, and its gRPC stream is closed 100 ms later unless another watch uses it.
func (e *Election) Leaders(ctx context.Context) iter.Seq2[Leader, error] {
	checkContext(ctx)
	return e.observer().leaders(ctx)
}

// LeadersOf is like [Election.Leaders], but needs no session. If a member stops responding while its
// connection stays open, a change may be reported up to a minute late. LeadersOf sends no request itself.
// It panics if client is nil.
func LeadersOf(ctx context.Context, client *v3.Client, name string) iter.Seq2[Leader, error] {
	return observerOf(ctx, client, name).leaders(ctx)
}

// LeaderOf returns the leader of the election with that name, in one request. It needs no session.
// It returns [ErrElectionNoLeader] if there is no leader. Otherwise it fails with ctx.Err() or the
// error from etcd. It panics if client is nil.
func LeaderOf(ctx context.Context, client *v3.Client, name string) (Leader, error) {
	resp, err := observerOf(ctx, client, name).leader(ctx)
	if err != nil {
		return Leader{}, err
	}
	return leaderIn(resp), nil
}

func observerOf(ctx context.Context, client *v3.Client, name string) observer {
	checkContext(ctx)
	if client == nil {
		panic("concurrency: nil client")
	}
	return observer{client: client, prefix: name + "/", patience: defaultPatience}
}

func (e *Election) observer() observer {
	l := e.queue.lease()
	return observer{client: l.client, prefix: e.queue.prefix, patience: l.patience(), trace: l.trace}
}

// leaderIn returns the zero Leader for a response without keys.
func leaderIn(resp *v3.GetResponse) Leader {
	if len(resp.Kvs) == 0 {
		return Leader{}
	}
	kv := resp.Kvs[0]
	return Leader{string(kv.Key), kv.CreateRevision, string(kv.Value), resp.Header.Revision}
}

// observer follows an election for one Observe or Leaders. It reads the oldest candidates at one
// revision and then applies the events of one watch, so it knows the next leader without reading again.
//
// Values can be large, so it reads only those of the leader and, in the background, of the next
// candidate. The watch delivers the values of all candidates that come later.
type observer struct {
	client    *v3.Client
	prefix    string
	patience  time.Duration // within which changes are reported even if a member is unresponsive
	vacancies bool          // also report that there is no leader
	trace     *tracing      // of the session; nil without a session

	state      *clientState
	rev        int64             // up to which the candidates are known
	candidates []candidate       // the oldest ones, in order
	complete   bool              // candidates has all of them
	prefetched ticket            // the candidate whose value was requested last
	pending    []*v3.GetResponse // states to report, the oldest first
	reported   *Leader           // see stateIn; nil before the first report
}

// candidate is a candidate's key, of which the value may not have been read yet.
type candidate struct {
	*mvccpb.KeyValue
	hasValue bool
}

// leader reads the leader in a single call.
func (o observer) leader(ctx context.Context) (*v3.GetResponse, error) {
	resp, err := o.client.Get(ctx, o.prefix, v3.WithFirstCreate()...)
	switch {
	case err != nil && ctx.Err() != nil:
		return nil, ctx.Err()
	case err != nil:
		return nil, err
	case len(resp.Kvs) == 0:
		return nil, ErrElectionNoLeader
	}
	return resp, nil
}

// leaders iterates over what observe reports. Every loop uses its own copy of o, so it begins with the
// present state.
func (o observer) leaders(ctx context.Context) iter.Seq2[Leader, error] {
	o.vacancies = true
	return func(yield func(Leader, error) bool) {
		ctx, cancel := context.WithCancel(ctx)
		out, end := make(chan *v3.GetResponse), make(chan error, 1)
		go func(o observer) {
			defer close(out)
			end <- o.observe(ctx, out)
		}(o)
		defer func() {
			cancel()
			for range out { // until observe has returned
			}
		}()
		for resp := range out {
			if !yield(leaderIn(resp), nil) {
				return
			}
		}
		yield(Leader{}, <-end)
	}
}

// observe sends the leaders to out until ctx ends, the client is closed or a read returns a permanent
// error. It returns that error.
func (o *observer) observe(ctx context.Context, out chan<- *v3.GetResponse) error {
	o.state = stateOf(o.client)
	defer o.state.watches.ExpireIdle()
	var prefetching sync.WaitGroup
	defer prefetching.Wait()
	bound, cancel := retry.UntilClosed(ctx, o.client)
	defer cancel()
	if err := o.read(bound); err != nil {
		return err
	}
	// Observe must not miss a last value between the read and the watch. Leaders begins with the
	// present, because a server delivers past events only every 100 ms.
	from := o.rev + 1
	if o.vacancies {
		from = 0
	}
	// One response may have the values of many candidates, so the server has to split it.
	w := o.state.watches.Watch(bound, o.patience, o.prefix, from, v3.WithPrefix(), v3.WithFragment())
	defer w.Stop()
	values := make(chan *mvccpb.KeyValue)
	for {
		if next := o.toPrefetch(); next != (ticket{}) {
			o.prefetched = next
			prefetching.Go(func() { o.prefetch(bound, next.key, values) })
		}
		var send chan<- *v3.GetResponse // nil, and so never ready, if nothing is pending
		var first *v3.GetResponse
		var state Leader // copied now, because the receiver owns the response
		if len(o.pending) > 0 {
			send, first, state = out, o.pending[0], stateIn(o.pending[0])
		}
		w.Expect(o.facts()...)
		stale := false
		select {
		case send <- first:
			o.reported, o.pending = &state, slices.Delete(o.pending, 0, 1)
		case resp := <-w.Events():
			stale = o.apply(resp)
		case kv := <-values:
			o.setValue(kv)
		case <-bound.Done():
			stale = true // the read returns the reason
		}
		if stale {
			if err := o.read(bound); err != nil {
				return err
			}
		}
	}
}

// facts returns what must be true of the store if the observer has missed no change of the leader.
func (o *observer) facts() []watch.Fact {
	if len(o.candidates) == 0 {
		return []watch.Fact{watch.Oldest(o.prefix, 0)}
	}
	kv := o.candidates[0].KeyValue
	return []watch.Fact{watch.Oldest(o.prefix, kv.CreateRevision), watch.Unchanged(string(kv.Key), kv)}
}

// observerRead sends a read until it gets a response. Cancellation is the normal end of an
// observer, so a read in flight gets a moment to finish without a warning from the client.
func observerRead[R any](ctx context.Context, o *observer, send func(context.Context) (R, error)) (R, error) {
	lenient, cancel := watch.WithGrace(ctx)
	defer cancel()
	resp, err := retry.Call(lenient, o.state.caller(o.patience, o.trace), send)
	return resp, cmp.Or(ctx.Err(), err)
}

// read reads the oldest candidates and the leader's value, at one revision. It reads one key more than
// it keeps, which shows whether there are more.
func (o *observer) read(ctx context.Context) error {
	resp, err := observerRead(ctx, o, func(ctx context.Context) (*v3.TxnResponse, error) {
		return o.client.Txn(ctx).Then(
			v3.OpGet(o.prefix, v3.WithFirstCreate()...),
			v3.OpGet(o.prefix, v3.WithPrefix(), v3.WithKeysOnly(),
				v3.WithSort(v3.SortByCreateRevision, v3.SortAscend), v3.WithLimit(maxFollowed+1)),
		).Commit()
	})
	if err != nil {
		return err
	}
	read := keysOf(resp.Responses)
	o.candidates, o.complete, o.prefetched = nil, true, ticket{}
	for _, kv := range read[1] {
		o.candidates = append(o.candidates, candidate{KeyValue: kv})
	}
	if len(read[0]) > 0 {
		o.candidates[0] = candidate{read[0][0], true}
	}
	o.truncate()
	o.update(resp.Header)
	return nil
}

// truncate bounds the number of candidates that are followed.
func (o *observer) truncate() {
	if len(o.candidates) > maxFollowed {
		o.candidates, o.complete = o.candidates[:maxFollowed], false
	}
}

// toPrefetch returns the next candidate if its value is unknown and has not been requested. Otherwise it
// returns the zero ticket.
func (o *observer) toPrefetch() ticket {
	if len(o.candidates) < 2 || o.candidates[1].hasValue {
		return ticket{}
	}
	if next := ticketOf(o.candidates[1].KeyValue); next != o.prefetched {
		return next
	}
	return ticket{}
}

// prefetch reads a candidate's key and value. Errors don't matter, because the value is read again if it
// is missing when the candidate leads.
func (o *observer) prefetch(ctx context.Context, key string, values chan<- *mvccpb.KeyValue) {
	resp, err := observerRead(ctx, o, func(ctx context.Context) (*v3.GetResponse, error) {
		return o.state.conn.KV().Get(ctx, key)
	})
	if err != nil || len(resp.Kvs) == 0 {
		return
	}
	select {
	case values <- resp.Kvs[0]:
	case <-ctx.Done():
	}
}

// setValue adds a prefetched value, unless it is newer than what is known of the candidate. The watch
// delivers a newer one in its order.
func (o *observer) setValue(kv *mvccpb.KeyValue) {
	if i := o.index(kv); i >= 0 && o.candidates[i].ModRevision == kv.ModRevision {
		o.candidates[i] = candidate{kv, true}
	}
}

// index returns the position of the candidate with that key, or -1.
func (o *observer) index(kv *mvccpb.KeyValue) int {
	return slices.IndexFunc(o.candidates, func(c candidate) bool { return string(c.Key) == string(kv.Key) })
}

// maxFarewells is how many last values of former leaders are kept for a slow reader of Observe.
const maxFarewells = 16

// update sets the revision up to which the candidates are known, and queues the present state for
// the reader. It replaces a state that is still pending, unless that is a farewell.
func (o *observer) update(header *pb.ResponseHeader) {
	o.rev = header.Revision
	now := &v3.GetResponse{Header: header}
	if len(o.candidates) > 0 {
		now.Kvs, now.Count = []*mvccpb.KeyValue{cloneEntry(o.candidates[0].KeyValue)}, 1
	} else if !o.vacancies {
		return
	}
	if n := len(o.pending); n > 0 && !o.isFarewell(o.pending[n-1], now) {
		o.pending = o.pending[:n-1]
	}
	if len(o.pending) > maxFarewells {
		o.pending = slices.Delete(o.pending, 0, 1)
	}
	if len(o.pending) > 0 || o.reported == nil || *o.reported != stateIn(now) {
		o.pending = append(o.pending, now)
	}
}

// isFarewell reports whether Observe has to deliver a state although a newer one is known: it is
// the last value that a former leader has proclaimed.
func (o *observer) isFarewell(earlier, now *v3.GetResponse) bool {
	return !o.vacancies && earlier.Kvs[0].Version > 1 && ticketOf(earlier.Kvs[0]) != ticketOf(now.Kvs[0])
}

// stateIn identifies the state in a response. Its Revision is the mod revision, because the same
// value may be proclaimed again.
func stateIn(resp *v3.GetResponse) Leader {
	state := leaderIn(resp)
	if !state.Vacant() {
		state.Revision = resp.Kvs[0].ModRevision
	}
	return state
}

// cloneEntry returns a copy that the reader may change.
func cloneEntry(kv *mvccpb.KeyValue) *mvccpb.KeyValue {
	return &mvccpb.KeyValue{
		Key: bytes.Clone(kv.Key), Value: bytes.Clone(kv.Value), Lease: kv.Lease,
		CreateRevision: kv.CreateRevision, ModRevision: kv.ModRevision, Version: kv.Version,
	}
}

// apply applies a response of the watch. It reports whether the leader has to be read.
func (o *observer) apply(resp v3.WatchResponse) (stale bool) {
	if resp.Canceled || resp.Created {
		return watch.Missed(resp, o.rev)
	}
	for i, ev := range resp.Events {
		if ev.Kv.ModRevision <= o.rev { // included in the last read
			continue
		}
		o.applyEvent(ev)
		lastOfRevision := i == len(resp.Events)-1 || resp.Events[i+1].Kv.ModRevision > ev.Kv.ModRevision
		if lastOfRevision && o.knowsLeader() {
			o.update(watch.HeaderOf(resp, ev.Kv.ModRevision))
		}
	}
	return !o.knowsLeader()
}

func (o *observer) applyEvent(ev *v3.Event) {
	switch i := o.index(ev.Kv); {
	case i >= 0 && ev.Type == v3.EventTypeDelete:
		o.candidates = slices.Delete(o.candidates, i, i+1)
	case i >= 0:
		o.candidates[i] = candidate{ev.Kv, true}
	// A new candidate is the last one. If some are unknown, its position is, too.
	case ev.IsCreate() && o.complete:
		o.candidates = append(o.candidates, candidate{ev.Kv, true})
		o.truncate()
	}
}

// knowsLeader reports whether the leader and its value are known, or that there is no leader.
func (o *observer) knowsLeader() bool {
	if len(o.candidates) == 0 {
		return o.complete
	}
	return o.candidates[0].hasValue
}
