package concurrency

import (
	"context"
	"errors"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	v3 "go.etcd.io/etcd/client/v3"
)

// Election is a session's candidacy in an election. Candidates lead in the order in which they
// joined, and everybody can see the leader's value.
//
// All methods may be called from any goroutine. The zero Election does not lead and can't campaign.
type Election struct {
	ownership
	campaigns *campaigns // in progress, or nil; guarded by mu
}

// campaigns are the calls of one handle that ask for the leadership at the same time.
type campaigns struct {
	cancels map[*acquisition]context.CancelCauseFunc
	done    chan struct{} // closed when all have returned
}

// errResigned is the cause with which Resign cancels campaigns.
var errResigned = errors.New("concurrency: resigned")

// NewElection returns a handle of the election with the name pfx. Its keys are below pfx + "/", where no
// other keys are allowed. NewElection makes no request. It panics if s is nil.
func NewElection(s *Session, pfx string) *Election {
	return &Election{ownership: ownership{queue: newQueue(s, pfx), released: ErrElectionNotLeader}}
}

// ResumeElection returns a handle that leads already, for example in a process that was restarted
// and kept its lease with [WithLease]. leaderKey and leaderRev are what [Election.Key] and
// [Election.Rev] returned before. The next [Election.Proclaim] shows whether they still lead. With
// an empty key or a revision of zero, the handle does not lead.
//
// pfx is the name that was passed to [NewElection], or the name with a "/" added, which etcd's package
// requires. ResumeElection makes no request. It panics if s is nil.
func ResumeElection(s *Session, pfx string, leaderKey string, leaderRev int64) *Election {
	e := NewElection(s, pfx)
	if !strings.HasPrefix(leaderKey, e.queue.prefix) && strings.HasSuffix(pfx, "/") {
		e.queue.prefix = pfx
	}
	e.resume(leaderKey, leaderRev)
	return e
}

// Campaign makes the session a candidate with the value val and waits until it leads. A session
// that leads or waits already keeps its position, and its value becomes val.
//
// Campaign returns the same errors as [Mutex.Lock]. If it fails, the session is no longer a
// candidate, unless it was the leader. If it returns nil, the session led at the revision of
// [Election.Header].
//
// Without other candidates it makes one request. Waiting costs the same as for a lock, and
// replacing the value costs one more request.
func (e *Election) Campaign(ctx context.Context, val string) error {
	_, err := e.campaign(ctx, val, true)
	return err
}

func (e *Election) campaign(ctx context.Context, val string, plain bool) (*hold, error) {
	q := e.queue
	a := &acquisition{queue: q, txn: q.newJoin(val).settingValue(), plain: plain, trace: q.traceRequested(ctx, true)}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer e.addCampaign(a, cancel)()
	return e.acquire(ctx, a)
}

// addCampaign lets Resign cancel a campaign, until remove is called.
func (e *Election) addCampaign(a *acquisition, cancel context.CancelCauseFunc) (remove func()) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.campaigns == nil {
		e.campaigns = &campaigns{map[*acquisition]context.CancelCauseFunc{}, make(chan struct{})}
	}
	c := e.campaigns
	c.cancels[a] = cancel
	return func() {
		e.mu.Lock()
		defer e.mu.Unlock()
		delete(c.cancels, a)
		if len(c.cancels) > 0 {
			return
		}
		close(c.done)
		if e.campaigns == c {
			e.campaigns = nil
		}
	}
}

// withdraw cancels the campaigns in progress, and reports whether there were any. When it returns,
// each of them has either failed or won.
func (e *Election) withdraw() bool {
	e.mu.Lock()
	c := e.campaigns
	if c == nil {
		e.mu.Unlock()
		return false
	}
	e.campaigns = nil
	for _, cancel := range c.cancels {
		cancel(errResigned)
	}
	e.mu.Unlock()
	<-c.done
	return true
}

// awaitVictory waits for a campaign that has won and not returned yet. Observe may be faster.
func (e *Election) awaitVictory(ctx context.Context) error {
	e.mu.Lock()
	c, leads := e.campaigns, e.owns(e.held)
	e.mu.Unlock()
	if c == nil || leads {
		return nil
	}
	switch resp, err := e.Leader(ctx); {
	case err == ErrElectionNoLeader:
		return nil
	case err != nil || string(resp.Kvs[0].Key) != e.queue.key():
		return err
	}
	select {
	case <-c.done:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Proclaim replaces the leader's value, in one request. It returns [ErrElectionNotLeader] if this
// handle does not lead. Otherwise it may return ctx.Err() or an error from etcd. Proclaim is not
// retried, and after an error the value may have been replaced.
func (e *Election) Proclaim(ctx context.Context, val string) error {
	checkContext(ctx)
	if err := e.awaitVictory(ctx); err != nil {
		return err
	}
	led, _ := e.state()
	if !e.owns(led) {
		return ErrElectionNotLeader
	}
	put := v3.OpPut(led.key, val, v3.WithLease(e.queue.session.id))
	resp, err := e.queue.lease().client.Txn(ctx).If(led.exists()).Then(put).Commit()
	switch {
	case err != nil && ctx.Err() != nil:
		return ctx.Err()
	case errors.Is(err, rpctypes.ErrLeaseNotFound):
		e.queue.lease().leaseNotFound()
		return err
	case err != nil:
		return err
	case !resp.Succeeded:
		e.lose(ctx, led)
		return ErrElectionNotLeader
	}
	e.note(led, resp.Header)
	return nil
}

// Resign gives up the leadership, so that the next candidate leads. If a Campaign of this handle has
// not returned yet, Resign withdraws the candidacy, and Campaign returns [ErrSessionExpired]. Otherwise
// Resign returns nil if this handle does not lead.
//
// It deletes the key and fails as [Mutex.Unlock] does. After an error this handle does not lead, and
// Resign may be called again.
func (e *Election) Resign(ctx context.Context) (err error) {
	withdrawn := e.withdraw()
	if led, _ := e.state(); led != nil {
		var header *pb.ResponseHeader
		if header, err = e.release(ctx, led, allHolds); header != nil {
			e.note(led, header)
		}
	}
	if withdrawn && (err == nil || err == ErrSessionExpired) {
		// The campaign does not wait long for its clean-up.
		checkContext(ctx)
		err = e.queue.deleteUnwanted(ctx, ticket{key: e.queue.key()})
	}
	if err == ErrSessionExpired {
		return nil
	}
	return err
}

// Key returns the key in etcd by which this handle leads, or "" if it does not lead. Guard writes
// with [Election.IsLeader], and not with a comparison of Key and Rev.
func (e *Election) Key() string { return e.ticket().key }

// Rev returns the create revision of the key by which this handle leads or has last led, or 0 if it
// never has. It increases with every change of the leader, so it can be used as a fencing token.
// Guard writes to etcd with [Election.IsLeader].
func (e *Election) Rev() int64 {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.lastRev
}

// Header returns the header of the last response to Campaign, Proclaim or Resign that proved or ended the
// leadership of this handle. It is nil before the first one.
func (e *Election) Header() *pb.ResponseHeader {
	_, header := e.state()
	return header
}

// IsLeader returns a comparison for transactions that is true only while this handle leads. See
// [Mutex.IsOwner].
func (e *Election) IsLeader() v3.Cmp { return e.isOwner() }

// Ctx returns a context that is canceled with the leadership, as [Mutex.Ctx] does for a lock. After
// Resign its cause is [ErrElectionNotLeader].
func (e *Election) Ctx() context.Context { return e.context() }

// Session returns the session of the candidacy, for example to check its deadline, which also ends the
// leadership.
func (e *Election) Session() *Session {
	e.queue.mustInit()
	return e.queue.session
}

// Lead campaigns with value, calls work with a context that is canceled with ctx and with the
// leadership, and resigns after work has returned. For errors and panics see [Mutex.Do].
func (e *Election) Lead(ctx context.Context, value string, work func(context.Context) error) error {
	return e.doWith(ctx, func(ctx context.Context) (*hold, error) { return e.campaign(ctx, value, false) }, work)
}

// note keeps the header of a response about led, unless the handle leads by a newer ticket. The
// context of the leadership watches the key from that revision on.
func (e *Election) note(led *hold, header *pb.ResponseHeader) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.held == nil || e.held == led {
		e.header = header
	}
}
