package lock

import "math"

// Abandoned reports whether leader, which the caller has seen at the head of the queue, is a ticket that the session is going
// to delete. A program that was told of it would take itself for the leader, beside the next candidate.
func (e *Election) Abandoned(leader Ticket) (abandoned bool) {
	p := e.participant()
	if leader.Key != p.key() {
		return false
	}

	// Ask the sweeper first. If it finds the ticket and forgets the key meanwhile, the ticket has ended.
	joinInDoubt := p.session.sweeper.expectsJoin(leader.Key)
	p.session.updateTicket(leader, func(k *sharedKey) { abandoned = k.isAbandoned(leader.Rev, joinInDoubt) })
	return abandoned
}

// isAbandoned reports whether the ticket has ended, or is deleted by rule 3 as soon as it is found.
func (k *ownKey) isAbandoned(rev int64, joinInDoubt bool) bool {
	switch {
	case k.held:
		return false
	case k.hasEnded(rev):
		return true
	case k.users > 0 || k.isInherited(rev) || k.mayBeTheirs(rev):
		return false
	default:
		return joinInDoubt || k.isDoubtful(rev)
	}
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
