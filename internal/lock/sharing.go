package lock

import (
	"context"
	"sync"
	"weak"

	"example.com/etcd/concurrency/internal/batch"
	"example.com/etcd/concurrency/internal/perclient"
	"example.com/etcd/concurrency/internal/rawclient"
	"example.com/etcd/concurrency/internal/weakmap"
)

// sharing says with whom a join or a deletion may share a request, if its call may share at all. Whoever sends one
// passes it as the argument via. That is the sharing of the participant, unless there is a reason for another.
type sharing int

const (
	sharesNothing sharing = iota
	// sharesInGroup is for Locks and cleanups, which share within their [SessionGroup].
	sharesInGroup
	// sharesInClient is for a Mutex, which shares with the other Mutexes of its client. Programs written for upstream expect
	// requests of their own, so it doesn't while they would pile up for lack of a connection.
	sharesInClient
)

// call returns a call that applies the operations if the guards are true.
func (p participant) call(ops []rawclient.Op, guards ...rawclient.Guard) batch.Call {
	call := batch.Call{Lease: p.lease(), Prefix: p.prefix, Guards: guards, Ops: ops}
	if len(ops) == 1 && ops[0].Kind == rawclient.Delete {
		call.Prefix = ops[0].Key // a leftover may be in another queue
	}
	return call
}

// send sends the call, together with others if it may.
func (s *Session) send(ctx context.Context, via sharing, call batch.Call) batch.Result {
	switch {
	case via == sharesInGroup:
		return s.group.batcher.Do(ctx, call)
	case via == sharesInClient && s.Lease().Conn().SendsAtOnce():
		return s.mutexes.Do(ctx, call)
	}
	return batch.Alone(ctx, call)
}

// A predecessor may have left keys on an adopted lease. A session expects its joins to find such keys until it has
// found minFreeOnAdopted locks in a row free.
const minFreeOnAdopted = 8

// mayFindKey reports whether the key of a Mutex is likely to exist already. Such a join goes alone, because its
// guard would be false, and that costs all calls of a batch two more round trips.
func (s *Session) mayFindKey(key string) bool {
	u := &s.group.uncontended
	k := s.peekKey(key)
	likely := k.users > 1 || k.ticket != 0 || len(k.deleting) > 0
	return likely || s.Lease().AdoptedAt() != 0 && !u.short.Load() && u.n.Load() < minFreeOnAdopted
}

// mutexBatchers has the batcher for the Mutexes of each client, for as long as a session refers to it.
var mutexBatchers struct {
	mu sync.Mutex
	of weakmap.Map[weak.Pointer[perclient.State], batch.Batcher]
}

func mutexBatcherOf(client *perclient.State) *batch.Batcher {
	mutexBatchers.mu.Lock()
	defer mutexBatchers.mu.Unlock()
	return mutexBatchers.of.Get(weak.Make(client), func() *batch.Batcher { return &batch.Batcher{Transparent: true} })
}
