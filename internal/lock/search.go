package lock

import (
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	v3 "go.etcd.io/etcd/client/v3"
)

// search reads all our keys in the participant's queues, and deletes the leftovers among them in the
// background. A call needs it if it may not have seen them, because it reads only a part of a long queue.
func (p participant) search(ctx context.Context) (all cleanups) {
	ranges := p.leaseRanges()
	if p.session.group.size() > 1 { // one read of the whole queue costs less than one for each lease
		ranges = nil
		for _, prefix := range p.prefixes() {
			ranges = append(ranges, keyRange{from: prefix, end: v3.GetPrefixRangeEnd(prefix)})
		}
	}
	// A server limits the operations in a request. It has accepted the join, which has two for each queue.
	for some := range slices.Chunk(ranges, max(3, 2*len(p.prefixes()))) {
		read, _, err := p.session.read(ctx, some, 0)
		if err != nil {
			p.searchAgain(ctx)
			break
		}
		all = append(all, p.cleanUpLeftovers(ctx, ticketsOf(slices.Concat(read...)))...)
	}
	return all
}

// searchAgain plans a search after a read has failed, unless its context or the session has ended. There may be no next
// call to find the leftover, which could block a waiting one for good.
func (p participant) searchAgain(ctx context.Context) {
	if ctx.Err() == nil && p.lease().Ctx().Err() == nil {
		// Not at once, because it would be shared with the planned search that has just failed.
		time.AfterFunc(searchDelay, func() { p.searchLater() })
	}
}

// mayHideInherited reports whether the queue may have an inherited key that the join has not dealt with.
// Such a key is older than any new ticket, so the snapshot has it, unless it leaves keys out or its own
// ticket is inherited too.
func (p participant) mayHideInherited(s snapshot) bool {
	ofLease := func(t Ticket) bool { return strings.Contains(t.Key, p.session.hexID) }
	return !s.complete || !p.rule.includesOwnKey() || s.mine.Rev <= p.lease().AdoptedAt() && !s.alone ||
		slices.ContainsFunc(s.ahead, ofLease)
}

// searchDelay is how long a search waits for the queue to move, which shows that it is not needed.
const searchDelay = 5 * time.Second

// searches are those that a session has planned. All calls for a name share one, so they cost at most one
// read per name and searchDelay.
type searches struct {
	mu       sync.Mutex
	byPrefix map[string]*plannedSearch
}

type plannedSearch struct {
	timer *time.Timer
	calls int // that want it
}

// searchLater plans a search, for a call that is blocked and has not seen the whole queue. The search
// takes place even if the call gives up. If the call learns that it needs none, it calls cancel.
func (p participant) searchLater() (cancel func()) {
	all, name := p.session.searches, strings.Join(p.prefixes(), "\x00")
	forget := func() {
		all.mu.Lock()
		defer all.mu.Unlock()
		delete(all.byPrefix, name)
	}
	all.mu.Lock()
	defer all.mu.Unlock()
	s := all.byPrefix[name]
	if s == nil {
		s = &plannedSearch{timer: time.AfterFunc(searchDelay, func() {
			defer forget() // not earlier, so that searches don't pile up in an outage
			<-p.lease().Go(func(ctx context.Context) { p.search(ctx) })
		})}
		if all.byPrefix == nil {
			all.byPrefix = map[string]*plannedSearch{}
		}
		all.byPrefix[name] = s
	}
	s.calls++
	return func() {
		all.mu.Lock()
		defer all.mu.Unlock()
		if s.calls--; s.calls == 0 && s.timer.Stop() {
			delete(all.byPrefix, name)
		}
	}
}
