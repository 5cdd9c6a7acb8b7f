package lock

import (
	"context"
	"slices"

	"example.com/etcd/concurrency/internal/contexts"
)

// An [ownKey] relies on a key having one ticket at a time. But if calls can be told apart, a wrapper or a gateway may give
// each tenant its own keys. A session's key then has a ticket for each tenant, and a new one says nothing about the others.
//
// So if such a call meets another ticket than the one in use, that ticket is set apart: it gets a [sharedKey] of its own,
// below that of its key. Calls that find the same ticket there share it as usual. Revisions are unique across tenants, so all
// these states have one version, and one bound of ended tickets. That bound may be too high for another tenant's ticket, which
// is then deleted although its call could have gone on with it; see [sharedKey.joinedAs].

// stateOf returns the state that decides about the ticket with the revision.
func (k *sharedKey) stateOf(rev int64) *sharedKey {
	if apart := k.apart[rev]; apart != nil {
		return apart
	}
	return k
}

// updateTicket calls update with the state that decides about the ticket with the revision.
func (k *sharedKey) updateTicket(rev int64, update func(*sharedKey)) {
	apart := k.apart[rev]
	if apart == nil {
		update(k)
		return
	}

	apart.inheritedUpTo, apart.handedOn = k.inheritedUpTo, k.handedOn
	apart.version, apart.lastDeleted = k.version, k.lastDeleted
	update(apart)
	apart.endStaleHolding()
	k.version, k.lastDeleted = apart.version, apart.lastDeleted
	k.endedUpTo = max(k.endedUpTo, apart.endedUpTo)
	if apart.canForget() {
		delete(k.apart, rev)
	}
}

// mayDiffer reports whether a call may see other tickets than the call that has brought the ticket in use.
func (k *sharedKey) mayDiffer(caller *contexts.Caller) bool { return caller != nil || k.caller != nil }

// setApart gives the ticket with the revision a state of its own, if it and the ticket in use may be those of two tenants.
func (k *sharedKey) setApart(rev int64, caller *contexts.Caller) {
	if k.ticket == 0 || k.ticket == rev || k.apart[rev] != nil || !k.mayDiffer(caller) {
		return
	}

	// Only one state may decide about a ticket, or this one could delete it while it is held.
	apart := &sharedKey{endedUpTo: k.endedUpTo, doubtfulUpTo: k.doubtfulUpTo}
	if k.released != nil && k.released.Rev == rev {
		apart.released = k.released
	}
	if k.claim == rev {
		apart.claim, k.claim = rev, 0
	}
	if k.leftover == rev {
		apart.leftover, apart.finder = rev, k.finder
	}
	if slices.Contains(k.deleting, rev) {
		apart.deleting = []int64{rev}
	}
	k.forgetTicket(rev)

	if k.apart == nil {
		k.apart = map[int64]*sharedKey{}
	}
	k.apart[rev] = apart
}

// found is [sharedKey.setApart] for a ticket that the call has not put itself.
func (k *sharedKey) found(rev int64, caller *contexts.Caller) {
	k.foundUpTo = max(k.foundUpTo, rev)
	k.setApart(rev, caller)
}

// judgeSeen returns the verdict of judge on a ticket that a read of the caller has shown.
func (k *sharedKey) judgeSeen(caller *contexts.Caller, rev int64, judge func(*ownKey, int64) verdict) (v verdict) {
	k.found(rev, caller)
	k.updateTicket(rev, func(k *sharedKey) {
		v = judge(&k.ownKey, rev)
		k.noteFinder(rev, caller)
	})
	return v
}

// A seat says with which state of its key a call is counted as a user.
type seat struct {
	apart int64 // the revision of a ticket that is set apart, or 0
	waits bool
}

// A joinResponse is what a join has shown of its key.
type joinResponse struct {
	rev     int64
	put     bool // the join has put the ticket
	waits   bool // its call is prepared to wait with it
	version int  // of the key, before the join was sent
}

// judgeJoin makes the decisions of [participant.judgeJoin]. It also returns other tickets that have to be deleted now.
func (k *sharedKey) judgeJoin(
	caller *contexts.Caller, r joinResponse, hasSuffix bool, at *seat,
) (v verdict, known bool, left []leftover) {
	if !r.put {
		k.foundUpTo = max(k.foundUpTo, r.rev)
	}
	if !hasSuffix { // a key with a suffix has only one handle or entry at a time
		k.setApart(r.rev, caller)
	}
	known = r.rev == k.stateOf(r.rev).ticket

	former, noted := *at, leftover{k.leftover, k.finder}
	v = k.joinedAs(caller, r, at)

	// A state keeps only its latest leftover, so another tenant's can't stay beside the ticket in use: one of the two would never
	// be deleted. Judge it as if it had been found after the join.
	if v == accepted && k.ticket == r.rev && noted.rev != 0 && noted.rev != r.rev && k.mayDiffer(noted.caller) {
		if k.judgeSeen(noted.caller, noted.rev, (*ownKey).seenInQueue) == mustDelete {
			left = append(left, noted)
		}
	}

	if *at != former {
		k.updateTicket(former.apart, func(k *sharedKey) {
			if l := k.exit(former.waits, 0, nil); l.rev != 0 {
				left = append(left, l)
			}
		})
	}
	return v, known, left
}

// joinedAs is [ownKey.joined] for a call of the caller. If the ticket is accepted, it gives the call a seat with the ticket's
// state. The call then has to leave its former seat, if that is another.
func (k *sharedKey) joinedAs(caller *contexts.Caller, r joinResponse, at *seat) (v verdict) {
	next := seat{waits: r.waits}
	if k.apart[r.rev] != nil {
		next.apart = r.rev
	}
	mayDiffer, unseen := k.mayDiffer(caller), r.put && r.rev > k.foundUpTo

	k.updateTicket(r.rev, func(k *sharedKey) {
		if mayDiffer {
			v = k.joinedBesideOthers(r, unseen)
		} else {
			v = k.joined(r.rev, r.put, r.version)
		}
		if v != accepted {
			return
		}

		k.caller = caller
		if next != *at {
			k.enter(next.waits)
			*at = next
		}
	})
	return v
}

// joinedBesideOthers is [ownKey.joined] for a key that other tenants may keep using. If unseen is set, no other call knows of the
// ticket, so none can have ended it.
func (k *ownKey) joinedBesideOthers(r joinResponse, unseen bool) verdict {
	endedUpTo, upToDate := k.endedUpTo, r.version == k.version
	if unseen {
		k.endedUpTo = min(endedUpTo, r.rev-1)
	}

	v := k.joined(r.rev, r.put, r.version)
	if v == joinAgain && k.ticket == 0 {
		// Each further response might be outdated too, and the ticket may still exist. If one is in use, the key has a suffix,
		// and a later call of the same handle holds it.
		v = k.reject(r.rev)
	}

	switch {
	case v != accepted:
		k.endedUpTo = max(k.endedUpTo, endedUpTo)
	case upToDate: // a lower bound shows a restore, but a higher one doesn't show that the other tickets have ended
		k.endedUpTo = min(k.endedUpTo, endedUpTo)
	default:
		k.endedUpTo = endedUpTo
	}
	return v
}

// A heldFor is a held ticket, with a caller whose requests can see it.
type heldFor struct {
	*heldTicket
	caller *contexts.Caller
}

// someHeldBeside returns up to two held tickets of the key, other than the one with the revision.
//
// A new ticket may have replaced one of the same tenant, whose holder has to be told, and whose state would stay for good if
// the program never unlocks it. Only a read shows that. Reading all would take quadratic time in the number of tenants, so each
// new ticket checks the first state and a random other one, which keeps up with the rate at which they are added.
func (k *sharedKey) someHeldBeside(rev int64) (some []heldFor) {
	if k.holding != nil && k.apart[rev] != nil {
		some = append(some, heldFor{k.holding, k.caller})
	}
	for other, apart := range k.apart {
		if other != rev && apart.holding != nil {
			return append(some, heldFor{apart.holding, apart.caller})
		}
	}
	return some
}

// checkLater reads the keys of held tickets in the background, and tells the holders of those that are gone.
func (p participant) checkLater(tickets []heldFor) {
	for _, h := range tickets {
		p := p.singleKey().withCaller(h.caller)
		p.goFor(func(ctx context.Context) {
			if found, err := p.find(ctx, h.Key); err == nil && found != h.Ticket {
				p.reportLoss(ctx, h.heldTicket)
			}
		})
	}
}
