package compat

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"

	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
)

var lockRows = []row{
	{"L1", "a waiter learns at once that its key is gone", []part{
		{name: "revoked", run: revokedWaiter, pairs: true, upstream: "still waiting"},
		{name: "deleted", run: deletedWaiter, form: eitherForm, pairs: true, upstream: "still waiting"},
	}},
	{"L2", "Lock checks its own ticket, not a later one with the same key", []part{
		{name: "sibling gives up", run: siblingGivesUp, form: eitherForm, upstream: "two hold at once"},
		{name: "late sibling", run: lateSibling, form: eitherForm},
	}},
	{"L3", "a failed TryLock writes nothing and disturbs nobody", []part{
		{name: "revision", run: tryWritesNothing, upstream: "revisions were used"},
		{name: "sibling", run: trySparesSibling, upstream: "the waiting sibling"},
		{name: "given up", run: tryGivenUp, upstream: "the key stays"},
		{name: "one wins", run: tryOneWins},
		{name: "spurious", run: tryAgainstTry, upstream: "TryLock of a free lock returned"},
	}},
	{"L4", "an acquisition whose response was lost blocks nobody", []part{
		{name: "Lock", run: lostJoin, pairs: true, upstream: "the key stays"},
		{name: "TryLock", run: lostTry, upstream: "the key stays"},
		{name: "given up", run: lostJoinGivenUp, form: eitherForm, pairs: true, upstream: "the key stays"},
	}},
	{"L5", "a canceled wait returns without a server, and its key is deleted later", []part{
		{run: unreachable, paths: remotePaths, pairs: true, upstream: "blocked"},
	}},
	{"L6", "a wait survives a compaction", []part{
		{name: "cut", run: compactedWait, on: ownServer, paths: remotePaths, pairs: true, upstream: "compacted"},
		{name: "before a watch", run: compactedBeforeWatch, on: ownServer, pairs: true, upstream: "compacted"},
	}},
	{"L7", "a wait outlasts an outage, and continues when the quorum returns", []part{
		{name: "expired", run: expiredWaiter, on: virtualServer, paths: remotePaths, form: eitherForm, pairs: true},
		{name: "goes on", run: quorumReturns, on: threeMembers, form: eitherForm},
	}},
	{"L9", "Unlock and Resign delete only the ticket that this handle took", []part{
		{name: "lost", run: releaseTwice, upstream: "the later one"},
		{name: "given up", run: releaseGivenUp, upstream: "the later one"},
		{name: "lost, election", run: releaseTwice, form: candidacy},
		{name: "given up, election", run: releaseGivenUp, form: candidacy},
	}},
	{"L10", "Unlock of a lost lock returns nil and affects nobody", []part{
		{run: unlockLost, form: eitherForm, pairs: true},
	}},
	{"L11", "without the lock, IsOwner is false and Key is no key of the lock", []part{
		{run: ownerOfNothing, upstream: "key is not provided"},
	}},
	{"L12", "after a wait, Header has a revision at which the lock was held", []part{
		{name: "lock", run: headerAfterWait, pairs: true},
		{name: "election", run: headerAfterWait, form: candidacy, pairs: true, upstream: "older than the release"},
	}},
	{"L13", "one NewLocker shared by goroutines excludes them", []part{
		{name: "two", run: lockerTwo, upstream: "let two in"},
		{name: "eight", run: lockerEight, on: realServer, isolate: upstreamOnly, upstream: "the process died"},
	}},
	{"L14", "accessors and methods may be called from any goroutine", []part{
		{run: accessors, on: realServer, isolate: upstreamOnly, upstream: dataRace},
	}},
	{"L15", "transient faults are retried, a permanent one returns at once", []part{
		{name: "joining", run: restartWhileJoining, on: virtualServer, paths: remotePaths, form: eitherForm, pairs: true, upstream: "ended by"},
		{name: "waiting", run: restartWhileWaiting, on: ownServer, paths: remotePaths, form: eitherForm, pairs: true},
		{name: "leader stops, joining", run: leaderStopsJoining, on: threeMembers, paths: remotePaths, form: eitherForm, upstream: "ended by"},
		{name: "leader stops, waiting", run: leaderStopsWaiting, on: threeMembers, paths: remotePaths, form: eitherForm},
		{name: "refused", run: refusedJoin, pairs: true, upstream: "ended by"},
		{name: "permanent", run: permanent, on: authServer, paths: remotePaths, form: eitherForm, pairs: true},
	}},
	{"L16", "a wait outlives the auth token with which it began", []part{
		{run: tokenExpires, on: authServer, paths: remotePaths, form: eitherForm, pairs: true},
	}},
	{"L17", "a middle waiter that leaves lets nobody past; first come, first served", []part{
		{run: middleLeaves, form: eitherForm, pairs: true},
	}},
	{"L18", "locks work if responses take 55% of the TTL", []part{
		{run: slowServer, form: eitherForm},
	}},
	{"L19", "a deletion that is refused is retried", []part{
		{name: "given up", run: refusedWithdrawal, form: eitherForm, pairs: true, upstream: "the key stays"},
		{name: "lost join", run: refusedLookAfterALostJoin, form: eitherForm, upstream: "the key stays"},
		{name: "release", run: refusedRelease, upstream: "the key stays"},
		{name: "role", run: roleComesBack, on: authServer, paths: directPath, form: eitherForm, upstream: "the key stays"},
	}},
	{"L20", "an unresponsive member delays a waiter by a TTL and a second at most", []part{
		{name: "wait", run: silentWait, on: realServer, paths: remotePaths, form: eitherForm, upstream: "still waiting"},
		{name: "Observe", run: silentObserver, on: realServer, paths: remotePaths, form: candidacy, upstream: "still waiting"},
	}},
	{"L21", "after a loss, a handle keeps its Key, and an Election its Rev", []part{
		{name: "lock", run: keepsLostKey, on: virtualServer, paths: remotePaths},
		{name: "leadership", run: keepsLostLeadership, form: candidacy},
	}},
	{"L22", "the session has ended when an error says so", []part{
		{name: "Lock", run: endedWhenTold, form: eitherForm, upstream: "Done stays open"},
		{name: "TryLock", run: endedWhenTryIsTold, upstream: "Done stays open"},
		{name: "wait", run: endedWhenAWaitIsTold, pairs: true, upstream: "Done stays open"},
	}},
}

// lostWaiter is the case of a waiter whose key goes while the holder holds.
func lostWaiter(e *env, lose func(waiter *party)) error {
	holder, waiter := e.party(partyOptions{}), e.party(partyOptions{})
	e.must(holder.acquire(e.Context()))
	call := waiter.queue(e.Context(), 2)
	lose(waiter)
	if err := ends(call, e.soon(), e.lib.ErrSessionExpired); err != nil {
		return err
	}
	if !holder.owns() {
		return errors.New("the holder was disturbed")
	}
	return nil
}

func revokedWaiter(e *env) error { return lostWaiter(e, (*party).revoke) }

func deletedWaiter(e *env) error {
	return lostWaiter(e, func(waiter *party) {
		_, err := e.plain.Delete(e.Context(), waiter.place())
		e.must(err)
	})
}

// The waiter can't reach a server for longer than its lease lives.
func expiredWaiter(e *env) error {
	const ttl = 2
	holder, waiter := e.party(partyOptions{}), e.party(partyOptions{ttl: ttl, proxy: true})
	e.must(holder.acquire(e.Context()))
	call := waiter.queue(e.Context(), 2)
	waiter.network.Stall(time.Hour)
	if returned(call, 5*ttl*time.Second) {
		return fmt.Errorf("the wait ended: %w", call.Err())
	}
	return nil
}

// A holds; s.m1 waits; s.m2 waits with the same key and gives up; C queues; s.m3
// queues; A leaves. C and s must not both be let in, and everybody must be in the end.
func siblingGivesUp(e *env) error {
	a, s, c := e.party(partyOptions{}), e.party(partyOptions{}), e.party(partyOptions{})
	e.must(a.acquire(e.Context()))
	m1 := s.queue(e.Context(), 2)
	ctx, cancel := context.WithCancel(e.Context())
	defer cancel()
	s.faults.Reset()
	h2 := s.handle()
	m2 := etcdtest.Go(func() error { return h2.acquire(ctx) })
	etcdtest.Eventually(e, func() bool { return s.faults.Count(fault.Watch) > 0 }, "the sibling waits")
	cancel()
	if err := ends(m2, e.soon(), context.Canceled); err != nil {
		return fmt.Errorf("the sibling that gives up: %w", err)
	}
	other := c.start(e.Context())
	etcdtest.Eventually(e, func() bool { return slices.ContainsFunc(e.queued(), c.stands) }, "C queues")
	h3 := s.handle()
	m3 := etcdtest.Go(func() error { return h3.acquire(e.Context()) })
	etcdtest.Eventually(e, func() bool { return slices.ContainsFunc(e.queued(), s.stands) }, "s queues")
	e.must(a.release(e.Context()))

	mine := etcdtest.Go(func() error { return errors.Join(m1.Wait(e), m3.Wait(e)) })
	select {
	case <-m1.Done():
	case <-other.Done():
	}
	if returned(other, e.early) && returned(m1, e.early) {
		return fmt.Errorf("two hold at once: C returned %v, s %v", other.Err(), m1.Err())
	}
	if !returned(mine, ample) || mine.Err() != nil {
		return fmt.Errorf("the waiting handles returned %v", mine.Err())
	}
	e.must(s.release(e.Context()))
	return ends(other, ample, nil)
}

// A sibling that joins has been shown the holder, and not yet what followed, when the
// holder leaves and the session is given the turn.
func lateSibling(e *env) error {
	holder, s := e.party(partyOptions{}), e.party(partyOptions{})
	e.must(holder.acquire(e.Context()))
	first := s.queue(e.Context(), 2)
	join := s.faults.HoldAnswer(fault.Txn, 1)
	late := s.handle()
	second := etcdtest.Go(func() error { return late.acquire(e.Context()) })
	<-join.Reached()
	e.must(holder.release(e.Context()))
	if err := ends(first, ample, nil); err != nil {
		return err
	}
	join.Open()
	if err := ends(second, ample, nil); err != nil {
		return fmt.Errorf("the late sibling: %w", err)
	}
	return nil
}

// stands reports whether the key is the party's.
func (p *party) stands(kv *mvccpb.KeyValue) bool { return string(kv.Key) == p.place() }

// revision is the store's.
func (e *env) revision() int64 {
	e.Helper()
	resp, err := e.plain.Get(e.Context(), e.name)
	e.must(err)
	return resp.Header.Revision
}

// written counts the revisions under the name since rev, others' work left out.
func (e *env) written(since int64) int {
	e.Helper()
	ctx, cancel := context.WithCancel(e.Context())
	defer cancel()
	ch := e.plain.Watch(ctx, e.name+"/", clientv3.WithPrefix(), clientv3.WithRev(since+1))
	last := e.put(e.name+"/~", "")
	for n := 0; ; {
		resp, ok := <-ch
		if !ok || resp.Err() != nil {
			e.Fatalf("the watch ended: %v", resp.Err())
		}
		for _, ev := range resp.Events {
			if ev.Kv.ModRevision == last {
				return n
			}
			n++
		}
	}
}

func tryWritesNothing(e *env) error {
	holder, other := e.party(partyOptions{}), e.party(partyOptions{})
	e.must(holder.acquire(e.Context()))
	before := e.revision()
	if err := other.session.NewMutex(e.name).TryLock(e.Context()); err != e.lib.ErrLocked {
		return fmt.Errorf("TryLock returned %w", err)
	}
	if n := e.written(before); n > 0 {
		return fmt.Errorf("%d revisions were used", n)
	}
	return nil
}

func trySparesSibling(e *env) error {
	holder, s := e.party(partyOptions{}), e.party(partyOptions{})
	e.must(holder.acquire(e.Context()))
	waiting := s.queue(e.Context(), 2)
	if err := s.session.NewMutex(e.name).TryLock(e.Context()); err != e.lib.ErrLocked {
		return fmt.Errorf("TryLock returned %w", err)
	}
	e.must(holder.release(e.Context()))
	if err := ends(waiting, ample, nil); err != nil {
		return fmt.Errorf("the waiting sibling: %w", err)
	}
	if !s.owns() {
		return errors.New("the waiting sibling was let in without its key")
	}
	return nil
}

// The context ends after the first answer, before any further call.
func tryGivenUp(e *env) error {
	holder, other := e.party(partyOptions{}), e.party(partyOptions{})
	e.must(holder.acquire(e.Context()))
	ctx, cancel := context.WithCancel(e.Context())
	defer cancel()
	other.faults.After(fault.Txn, 1, func(error) { cancel() })
	if err := other.session.NewMutex(e.name).TryLock(ctx); err == nil {
		return errors.New("TryLock took a lock that was held")
	}
	return e.leaves(other.place(), e.soon())
}

func tryOneWins(e *env) error {
	const n = 8
	var parties []*party
	for range n {
		parties = append(parties, e.party(partyOptions{}))
	}
	if !ours(e.lib) {
		parties = parties[:1] // against each other, upstream's may all fail, or not
	}
	var won atomic.Int32
	var wg sync.WaitGroup
	for _, p := range parties {
		wg.Go(func() {
			switch err := p.session.NewMutex(e.name).TryLock(e.Context()); err {
			case nil:
				won.Add(1)
			case e.lib.ErrLocked:
			default:
				e.Errorf("TryLock: %v", err)
			}
		})
	}
	wg.Wait()
	if won.Load() != 1 {
		return fmt.Errorf("%d of %d won", won.Load(), n)
	}
	return nil
}

// A TryLock of upstream's has put its key and is about to delete it, when the holder
// leaves and another TryLock comes.
func tryAgainstTry(e *env) error {
	holder, a, b := e.party(partyOptions{}), e.party(partyOptions{}), e.party(partyOptions{})
	e.must(holder.acquire(e.Context()))
	second := a.faults.Hold(fault.Txn, 2)
	defer second.Open()
	call := etcdtest.Go(func() error { return a.session.NewMutex(e.name).TryLock(e.Context()) })
	select {
	case <-second.Reached():
	case <-call.Done():
	}
	e.must(holder.release(e.Context()))
	if err := b.session.NewMutex(e.name).TryLock(e.Context()); err != nil {
		return fmt.Errorf("TryLock of a free lock returned %w", err)
	}
	second.Open()
	return ends(call, e.soon(), e.lib.ErrLocked)
}

// blocksNobody is nil when what returned err has either taken the lock or leaves
// the line.
func (p *party) blocksNobody(err error, release func(context.Context) error) error {
	if err == nil {
		if !p.owns() {
			return errors.New("returned nil without its key")
		}
		if err := release(p.Context()); err != nil {
			return fmt.Errorf("the release: %w", err)
		}
	}
	if err := p.leaves(p.place(), p.soon()); err != nil {
		return err
	}
	rival := p.env.party(partyOptions{})
	return ends(rival.start(p.Context()), ample, nil)
}

func lostJoin(e *env) error {
	p := e.party(partyOptions{})
	p.faults.LoseAnswers(fault.Txn, len(p.handles))
	return p.blocksNobody(p.acquire(e.Context()), p.release)
}

func lostTry(e *env) error {
	p := e.party(partyOptions{})
	m := p.session.NewMutex(e.name)
	p.faults.LoseAnswer(fault.Txn, 1, nil)
	return p.blocksNobody(m.TryLock(e.Context()), m.Unlock)
}

// The server has put the key, its answer is in flight, and the caller gives up.
func lostJoinGivenUp(e *env) error {
	p := e.party(partyOptions{})
	var gates []*fault.Gate
	for i := range p.handles {
		gates = append(gates, p.faults.HoldAnswer(fault.Txn, i+1))
	}
	ctx, cancel := context.WithCancel(e.Context())
	defer cancel()
	call := p.start(ctx)
	for _, g := range gates {
		<-g.Reached()
	}
	cancel()
	if err := ends(call, e.soon(), context.Canceled); err != nil {
		return err
	}
	return p.blocksNobody(call.Err(), p.release)
}

func unreachable(e *env) error {
	client, stall := e.stallable()
	holder, waiter := e.party(partyOptions{}), e.party(partyOptions{client: client})
	e.must(holder.acquire(e.Context()))
	ctx, cancel := context.WithCancel(e.Context())
	defer cancel()
	call := waiter.queue(ctx, 2)

	letEnd := stall(e.soon() + time.Second)
	cancel()
	err := ends(call, e.soon(), context.Canceled)
	letEnd()
	if err != nil {
		return fmt.Errorf("blocked: %w", err)
	}
	return e.leaves(waiter.place(), e.soon()+ample)
}

func compactedWait(e *env) error {
	holder, waiter := e.party(partyOptions{}), e.party(partyOptions{proxy: true})
	e.must(holder.acquire(e.Context()))
	call := waiter.queue(e.Context(), 2)
	watches, gets := waiter.faults.Count(fault.Watch), waiter.faults.Count(fault.Get)
	waiter.whileDisconnected(e.compact)
	etcdtest.Eventually(e, func() bool {
		return !call.Running() || waiter.noticed(watches, gets)
	}, "the waiter watches or looks again")
	if returned(call, dwell) {
		return fmt.Errorf("the wait ended: %w", call.Err())
	}
	waiter.whileDisconnected(func() {
		e.must(holder.release(e.Context()))
		e.compact()
	})
	if err := ends(call, ample, nil); err != nil {
		return fmt.Errorf("after the release: %w", err)
	}
	return nil
}

// The store is compacted between each look of a wait and the watch that follows it.
func compactedBeforeWatch(e *env) error {
	holder, waiter := e.party(partyOptions{}), e.party(partyOptions{})
	e.must(holder.acquire(e.Context()))
	n := len(waiter.handles)
	for i := range n {
		waiter.faults.CompactBeforeWatch(i+1, e.plain, e.name+"-other")
	}
	call := waiter.start(e.Context())
	// One watch at least was refused, and is begun again. One that begins with the present
	// is not refused, and calls for a look.
	etcdtest.Eventually(e, func() bool {
		return !call.Running() || waiter.noticed(n, 0)
	}, "the waiter watches or looks again")
	if returned(call, dwell) {
		return fmt.Errorf("the wait ended: %w", call.Err())
	}
	e.must(holder.release(e.Context()))
	if err := ends(call, ample, nil); err != nil {
		return fmt.Errorf("after the release: %w", err)
	}
	return nil
}

// withoutQuorum has a waiter on member 0, and stops the others.
func withoutQuorum(e *env) (holder, waiter *party, call *etcdtest.Call) {
	c := e.cluster
	waiter = e.party(partyOptions{ttl: 60, client: e.client(c.Endpoint(0))})
	holder = e.party(partyOptions{})
	e.must(holder.acquire(e.Context()))
	call = waiter.queue(e.Context(), 2)
	var wg sync.WaitGroup
	for i := 1; i < 3; i++ {
		wg.Go(func() { c.Stop(i) })
	}
	wg.Wait()
	return holder, waiter, call
}

func quorumReturns(e *env) error {
	holder, waiter, call := withoutQuorum(e)
	member := etcdtest.Dial(e, e.cluster.Endpoint(0))
	etcdtest.Eventually(e, func() bool {
		status, err := member.Status(e.Context(), e.cluster.Endpoint(0))
		return err == nil && status.Leader == 0
	}, "the member knows that it has no leader")
	e.must(e.cluster.Restart(1))
	e.must(e.cluster.Restart(2))
	if returned(call, dwell) {
		return fmt.Errorf("the wait ended: %w", call.Err())
	}
	etcdtest.Eventually(e, func() bool { return holder.release(e.Context()) == nil }, "the holder releases")
	if err := ends(call, ample, nil); err != nil {
		return err
	}
	if !waiter.owns() {
		return errors.New("let in without its key")
	}
	return nil
}

// laterTicket has one handle release twice, the first time as release does it, and a
// second handle of the session acquire in between: what that has must stand.
func laterTicket(e *env, release func(p *party, old contender)) error {
	p := e.party(partyOptions{})
	old, later := p.handle(), p.handle()
	e.must(old.acquire(e.Context()))
	release(p, old)
	p.faults.Clear()
	e.must(later.acquire(e.Context()))
	_ = old.release(e.Context()) // an error or not: see what it has done
	if !p.owns() {
		return errors.New("the later one of the session was freed")
	}
	return later.release(e.Context())
}

func releaseTwice(e *env) error {
	return laterTicket(e, func(p *party, old contender) {
		p.faults.LoseAnswer(fault.Txn, 1, nil)
		_ = old.release(e.Context())
	})
}

func releaseGivenUp(e *env) error {
	return laterTicket(e, func(p *party, old contender) {
		deletion := p.faults.HoldAnswer(fault.Txn, 1)
		ctx, cancel := context.WithCancel(e.Context())
		defer cancel()
		call := etcdtest.Go(func() error { return old.release(ctx) })
		<-deletion.Reached()
		cancel()
		e.must(ends(call, e.soon(), context.Canceled))
	})
}

func unlockLost(e *env) error {
	holder, rival := e.party(partyOptions{ttl: 3}), e.party(partyOptions{})
	e.must(holder.acquire(e.Context()))
	call := rival.queue(e.Context(), 2)
	holder.revoke()
	if err := ends(call, ample, nil); err != nil {
		return fmt.Errorf("the rival: %w", err)
	}
	if err := holder.release(e.Context()); err != nil {
		return fmt.Errorf("the release of what was lost: %w", err)
	}
	if !rival.owns() {
		return errors.New("the rival's key is gone")
	}
	if !closes(holder.session.Done(), ample) {
		return errors.New("the session does not tell")
	}
	return nil
}

func ownerOfNothing(e *env) error {
	p := e.party(partyOptions{})
	m := p.session.NewMutex(e.name)
	check := func(when string, want bool) error {
		resp, err := e.plain.Txn(e.Context()).If(m.IsOwner()).Commit()
		if err != nil {
			return fmt.Errorf("%s: %w", when, err)
		}
		if resp.Succeeded != want || (m.Key() == p.place()) != want {
			return fmt.Errorf("%s: IsOwner is %v, Key is %q", when, resp.Succeeded, m.Key())
		}
		return nil
	}
	if err := check("before Lock", false); err != nil {
		return err
	}
	e.must(m.Lock(e.Context()))
	if err := check("after Lock", true); err != nil {
		return err
	}
	e.must(m.Unlock(e.Context()))
	return check("after Unlock", false)
}

func headerAfterWait(e *env) error {
	holder, waiter := e.party(partyOptions{}), e.party(partyOptions{})
	last := make([]int64, len(waiter.handles))
	for range 2 {
		e.must(holder.acquire(e.Context()))
		call := waiter.queue(e.Context(), 2)
		before := e.revision()
		e.must(holder.release(e.Context()))
		e.must(call.Wait(e))
		for i, h := range waiter.handles {
			switch rev := h.Header().GetRevision(); {
			case rev <= before:
				return errors.New("older than the release")
			case rev < last[i]:
				return errors.New("went backwards")
			default:
				last[i] = rev
			}
		}
		e.must(waiter.release(e.Context()))
	}
	return nil
}

// takeTurns has two goroutines lock and unlock. If the second gets in early, it returns ifEarly unless that is nil.
func takeTurns(e *env, l sync.Locker, ifEarly error) error {
	l.Lock()
	second := etcdtest.Go(func() error { l.Lock(); return nil })
	if returned(second, e.early) && ifEarly != nil {
		return ifEarly
	}
	l.Unlock()
	if err := ends(second, ample, nil); err != nil {
		return err
	}
	l.Unlock()
	return nil
}

func lockerTwo(e *env) error {
	return takeTurns(e, e.party(partyOptions{}).session.NewLocker(e.name), errors.New("let two in"))
}

func lockerEight(e *env) error {
	l := e.party(partyOptions{}).session.NewLocker(e.name)
	// Upstream lets a second caller in, whose Unlock then panics. The loops below would leave that to chance.
	if err := takeTurns(e, l, nil); err != nil {
		return err
	}

	var inside, together atomic.Int32
	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() {
			for range 25 {
				l.Lock()
				if inside.Add(1) > 1 {
					together.Add(1)
				}
				inside.Add(-1)
				l.Unlock()
			}
		})
	}
	wg.Wait()
	if n := together.Load(); n > 0 {
		return fmt.Errorf("let two in %d times", n)
	}
	return nil
}

func accessors(e *env) error {
	p := e.party(partyOptions{})
	m, c := p.session.NewMutex(e.name), p.session.NewElection(e.name+"-e")
	ctx := e.Context()
	ops := []func(){
		func() { _ = m.Lock(ctx) }, func() { _ = m.TryLock(ctx) }, func() { _ = m.Unlock(ctx) },
		func() { m.IsOwner() }, func() { m.Key() }, func() { m.Header() },
		func() { _ = c.Campaign(ctx, "v") }, func() { _ = c.Proclaim(ctx, "w") }, func() { _ = c.Resign(ctx) },
		func() { _, _ = c.Leader(ctx) }, func() { c.Key() }, func() { c.Rev() }, func() { c.Header() },
		func() { p.session.Lease() }, func() { p.session.Ctx() }, func() { p.session.Done() },
	}
	var wg sync.WaitGroup
	for range 2 {
		for _, op := range ops {
			wg.Go(func() {
				for range 5 {
					op()
				}
			})
		}
	}
	wg.Wait()
	return p.session.Close()
}

// The server goes while the request is in flight. One that is begun without a
// connection would wait for the next, in the client.
func restartWhileJoining(e *env) error {
	p := e.party(partyOptions{proxy: true})
	p.network.Stall(time.Second)
	call := p.start(e.Context())
	etcdtest.Eventually(e, func() bool { return p.faults.Count(fault.Txn) >= len(p.handles) }, "it joins")
	if returned(call, dwell) {
		return fmt.Errorf("ended by %w", call.Err())
	}
	p.network.Cut()
	e.restart()
	if err := ends(call, ample, nil); err != nil {
		return fmt.Errorf("ended by the restart: %w", err)
	}
	return nil
}

func restartWhileWaiting(e *env) error {
	holder, waiter := e.party(partyOptions{}), e.party(partyOptions{})
	e.must(holder.acquire(e.Context()))
	call := waiter.queue(e.Context(), 2)
	e.restart()
	etcdtest.Eventually(e, func() bool { return holder.release(e.Context()) == nil }, "the holder releases")
	return ends(call, ample, nil)
}

// onLeader is a party that is connected to the leader alone, until moved on.
func (e *env) onLeader() (p *party, leader int, moveOn func()) {
	e.Helper()
	leader = e.cluster.Leader()
	p = e.party(partyOptions{client: e.client(e.cluster.Endpoint(leader))})
	return p, leader, func() { p.client.SetEndpoints(e.cluster.Endpoints()...) }
}

// The leader has the request and can't carry it out any more when it is stopped.
func leaderStopsJoining(e *env) error {
	p, leader, moveOn := e.onLeader()
	others := []int{(leader + 1) % 3, (leader + 2) % 3}
	for _, i := range others {
		e.cluster.Stop(i)
	}
	call := p.start(e.Context())
	etcdtest.Eventually(e, func() bool { return p.faults.Count(fault.Txn) >= len(p.handles) }, "it joins")
	if returned(call, dwell) {
		return fmt.Errorf("ended by %w before", call.Err())
	}
	e.cluster.Stop(leader)
	for _, i := range others {
		e.must(e.cluster.Restart(i))
	}
	moveOn()
	if err := ends(call, handed, nil); err != nil {
		return fmt.Errorf("ended by the loss of the leader: %w", err)
	}
	if !p.owns() {
		return errors.New("let in without its key")
	}
	return nil
}

// The watches of the waiter are on the leader that is stopped.
func leaderStopsWaiting(e *env) error {
	holder := e.party(partyOptions{})
	waiter, leader, moveOn := e.onLeader()
	e.must(holder.acquire(e.Context()))
	call := waiter.queue(e.Context(), 2)
	e.cluster.Stop(leader)
	moveOn()
	e.waitKeys(2) // by a read that only another leader allows
	if returned(call, dwell) {
		return fmt.Errorf("the wait ended: %w", call.Err())
	}
	etcdtest.Eventually(e, func() bool { return holder.release(e.Context()) == nil }, "the holder releases")
	if err := ends(call, handed, nil); err != nil {
		return err
	}
	if !waiter.owns() {
		return errors.New("let in without its key")
	}
	return nil
}

func refusedJoin(e *env) error {
	p := e.party(partyOptions{})
	p.faults.Refuse(fault.Txn, 2, codes.Unavailable, rpctypes.ErrorDesc(rpctypes.ErrGRPCLeaderChanged))
	if err := p.acquire(e.Context()); err != nil {
		return fmt.Errorf("ended by %w", err)
	}
	return nil
}

func permanent(e *env) error {
	p := e.party(partyOptions{client: e.login("guest", e.cluster.Endpoints()...)})
	if err := ends(p.start(e.Context()), e.soon(), rpctypes.ErrPermissionDenied); err != nil {
		return err
	}

	// The first session of a client logs in for its stream, and a request that is denied just then is sent again.
	if n := p.faults.Count(fault.Txn); n < len(p.handles) || n > 2*len(p.handles) {
		return fmt.Errorf("asked %d times", n)
	}
	return nil
}

func tokenExpires(e *env) error {
	holder, waiter := e.party(partyOptions{}), e.party(partyOptions{proxy: true})
	e.must(holder.acquire(e.Context()))
	call := waiter.queue(e.Context(), 2)
	if returned(call, (tokenTTL+1)*time.Second) {
		return fmt.Errorf("the wait ended: %w", call.Err())
	}
	waiter.proxy.Cut()
	if returned(call, dwell) {
		return fmt.Errorf("the wait ended: %w", call.Err())
	}
	e.must(holder.release(e.Context()))
	return ends(call, ample, nil)
}

func middleLeaves(e *env) error {
	holder, middle, last := e.party(partyOptions{}), e.party(partyOptions{}), e.party(partyOptions{})
	e.must(holder.acquire(e.Context()))
	ctx, cancel := context.WithCancel(e.Context())
	defer cancel()
	gone := middle.queue(ctx, 2)
	call := last.queue(e.Context(), 3)
	cancel()
	if err := ends(gone, e.soon(), context.Canceled); err != nil {
		return fmt.Errorf("who leaves: %w", err)
	}
	e.waitKeys(2)
	if returned(call, dwell) {
		return fmt.Errorf("let past the holder: %w", call.Err())
	}
	back := middle.queue(e.Context(), 3)
	e.must(holder.release(e.Context()))
	if err := ends(call, ample, nil); err != nil {
		return fmt.Errorf("the last one: %w", err)
	}
	if returned(back, dwell) {
		return errors.New("who came back was let in before the first")
	}
	e.must(last.release(e.Context()))
	return ends(back, ample, nil)
}
