package lock

import (
	"math"
	"slices"
)

// A Fate says what the session is going to do with a ticket that a read has found at the head of the queue.
type Fate int

// The fates of a ticket.
const (
	Kept      Fate = iota // it is in use, or may be another session's
	Abandoned             // the session is going to delete it, so a program that was told of it would lead beside the next candidate
	Unknown               // it has the session's key, and either stays or was deleted since it was seen
)

// FateOf returns the fate of the leader's ticket.
func (e *Election) FateOf(leader Ticket) Fate {
	if leader.Key != e.participant().key() {
		return Kept
	}

	s := e.participant().session
	if fate := s.decidedFate(leader); fate != Unknown {
		return fate
	}
	if s.sweeper.expectsJoin(leader.Key) {
		return Abandoned
	}
	return s.decidedFate(leader) // the sweeper may have found the ticket just now
}

// decidedFate is [Election.FateOf] without the joins that the [sweeper] is still looking for.
func (s *Session) decidedFate(t Ticket) (fate Fate) {
	s.updateTicket(t, func(k *sharedKey) {
		switch {
		case t.Rev == k.ticket && (k.held || k.users > 0):
			fate = Kept
		case slices.Contains(k.deleting, t.Rev):
			fate = Abandoned
		case t.Rev <= k.inheritedUpTo || k.mayBeTheirs(t.Rev):
			fate = Kept
		default:
			fate = Unknown
		}
	})
	return fate
}

// expectsJoin reports whether the key is still being read for a join of any caller.
func (s *sweeper) expectsJoin(key string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for id, r := range s.rechecks {
		if id.key == key && r.upTo == math.MaxInt64 {
			return true
		}
	}
	return false
}
