package concurrency

import (
	"context"
	"errors"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	v3 "go.etcd.io/etcd/client/v3"
)

// Election is a session's candidacy in an election. Candidates lead in the order in which they joined, and
// everybody can see the leader's value.
//
// All methods may be called from any goroutine. The zero Election does not lead and can't campaign.
type Election struct{ ownership }

// NewElection returns a handle of the election with the name pfx. Its keys are below pfx + "/", where no
// other keys are allowed. NewElection makes no call. It panics if s is nil.
func NewElection(s *Session, pfx string) *Election {
	return &Election{ownership{queue: newQueue(s, pfx), released: ErrElectionNotLeader}}
}

// ResumeElection returns a handle that leads already, for example in a process that was restarted and kept
// its lease with [WithLease]. leaderKey and leaderRev are what [Election.Key] and [Election.Rev] returned
// before. The next [Election.Proclaim] shows whether they still lead. With an empty key or a revision of
// zero, the handle does not lead.
//
// pfx is the name that was passed to [NewElection], or the name with a "/" added, which etcd's package
// requires. ResumeElection makes no call. It panics if s is nil.
func ResumeElection(s *Session, pfx string, leaderKey string, leaderRev int64) *Election {
	e := NewElection(s, pfx)
	if !strings.HasPrefix(leaderKey, e.queue.prefix) && strings.HasSuffix(pfx, "/") {
		e.queue.prefix = pfx
	}
	e.resume(leaderKey, leaderRev)
	return e
}

// Campaign makes the session a candidate with the value val and waits until it leads. A session that leads
// or waits already keeps its position, and its value becomes val.
//
// Campaign returns the same errors as [Mutex.Lock]. If it fails, the session is no candidate any more, unless
// it was the leader. If it returns nil, the session led at the revision of [Election.Header].
//
// Without other candidates it makes one call. Waiting costs the same as for a lock, and replacing the value
// costs one more call.
func (e *Election) Campaign(ctx context.Context, val string) error {
	_, err := e.campaign(ctx, val)
	return err
}

func (e *Election) campaign(ctx context.Context, val string) (*grant, error) {
	return e.acquire(ctx, e.queue, e.queue.newJoin(val).settingValue())
}

// Proclaim replaces the leader's value, in one call. It returns [ErrElectionNotLeader] if this handle does not
// lead. Other errors are ctx's and etcd's. Proclaim is not retried, and after an error the value may have
// been replaced.
func (e *Election) Proclaim(ctx context.Context, val string) error {
	checkContext(ctx)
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
		e.lose(led)
		return ErrElectionNotLeader
	}
	e.note(led, resp.Header)
	return nil
}

// Resign gives up the leadership, so that the next candidate leads. It returns nil if this handle does not
// lead.
//
// It makes one call, which is retried after transient errors until ctx ends. Its errors are ctx's and etcd's.
// After an error this handle does not lead, but its key may still exist. It is then deleted in the
// background, at the latest with the lease. Resign may be called again.
func (e *Election) Resign(ctx context.Context) error {
	led, _ := e.state()
	if led == nil {
		return nil
	}
	header, err := e.releaseAll(ctx, led)
	if header != nil {
		e.note(led, header)
	}
	if err == ErrSessionExpired {
		return nil
	}
	return err
}

// Key returns the key in etcd by which this handle leads, or "" if it does not lead.
func (e *Election) Key() string { return e.ticket().key }

// Rev returns the create revision of [Election.Key], or 0 if this handle does not lead. It increases with every
// change of the leader, so it can be used as a fencing token.
func (e *Election) Rev() int64 { return e.ticket().rev }

// Header returns the header of the last response to Campaign, Proclaim or Resign that proved or ended the
// leadership of this handle. It is nil before the first one.
func (e *Election) Header() *pb.ResponseHeader {
	_, header := e.state()
	return header
}

// IsLeader returns a comparison for transactions that is true only while this handle leads. See
// [Mutex.IsOwner].
func (e *Election) IsLeader() v3.Cmp { return e.isOwner() }

// Ctx returns a context that ends with the leadership, as [Mutex.Ctx] does for a lock. After Resign its cause
// is [ErrElectionNotLeader].
func (e *Election) Ctx() context.Context { return e.context() }

// Session returns the session of the candidacy, for example to check its deadline, which is also that of the
// leadership.
func (e *Election) Session() *Session {
	e.queue.mustInit()
	return e.queue.session
}

// Lead campaigns with value, calls work with a context that ends with ctx and with the leadership, and resigns
// after work has returned. For errors and panics see [Mutex.Do].
func (e *Election) Lead(ctx context.Context, value string, work func(context.Context) error) error {
	return e.do(ctx, func(ctx context.Context) (*grant, error) { return e.campaign(ctx, value) }, work)
}

// note keeps the header of a response about led, unless the handle leads by a newer ticket. The context of the
// leadership watches the key from that revision on.
func (e *Election) note(led *grant, header *pb.ResponseHeader) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.held == nil || e.held == led {
		e.header = header
	}
}
