package history

import (
	"cmp"
	"fmt"
	"slices"
)

// CheckRestored is [Check] for a run in virtual time in which backups were restored. Revisions may then
// repeat, so it checks only what depends on time alone.
//
// A holder whose key is not in the backup notices that too late, like one whose key somebody deletes.
// So its hold ends with the restore.
func CheckRestored(h History, clock Clock, tally Tally) []Violation {
	excuseRevisions(h, tally)
	found := slices.Concat(checkCalls(h, overdue+clock.Allowance, tally), checkErrors(h, tally))
	queues, capped := h.Queues(), slices.Clone(h)
	for i, r := range h {
		if r.Hold == nil {
			continue
		}
		tally.Judge("claim")
		hold, lives := *r.Hold, queues[r.Hold.Name]
		switch life, ok := hold.In(lives); {
		case !ok || life.Undone && life.blocked(lives) && hold.Start >= life.Gone:
			found = append(found, Violation{"claim", hold.Package, hold.Start, fmt.Sprintf(
				"%v held %q with token %d, which never owned", hold.Who, hold.Name, hold.Token)})
		case life.Undone:
			hold.End = min(hold.End, life.Gone)
			capped[i].Hold = &hold
		}
	}
	tally.countHolds("overstay", capped)
	byName(capped.Holds(), func(name string, holds []Hold) {
		for _, hold := range holds {
			if life, ok := hold.In(queues[name]); ok {
				found = append(found, overstay(hold, life)...)
			}
		}
	})
	found = slices.Concat(found, checkOverlaps(capped, tally), checkCrowds(capped, tally))
	slices.SortStableFunc(found, func(a, b Violation) int { return cmp.Compare(a.At, b.At) })
	return found
}

// excuseRevisions counts the cases that only revisions which never repeat could decide.
func excuseRevisions(h History, tally Tally) {
	for _, r := range h {
		switch {
		case r.Hold != nil:
			tally.Excuse("token")
		case r.Life != nil:
			tally.Excuse("order")
			tally.Excuse("batch")
			tally.Excuse("stray")
		case r.Announcement != nil:
			tally.Excuse("value")
		case r.Write != nil:
			tally.Excuse("write")
		case r.Sighting != nil:
			tally.Excuse("sighting")
		}
	}
}

// In returns the life of the hold's key among those of its queue. A restore may give a ticket several
// lives, so it is the last one that began before the hold. That is only right in virtual time.
func (h Hold) In(lives []Life) (life Life, ok bool) {
	for _, l := range lives {
		if l.Token == h.Token && l.Lease == h.Lease && l.Created <= h.Start && l.Created >= life.Created {
			life, ok = l, true
		}
	}
	return life, ok
}

// blocked reports whether an older key excluded this one for all its life.
func (life Life) blocked(lives []Life) bool {
	return slices.ContainsFunc(lives, func(l Life) bool {
		throughout := l.Created <= life.Created && (l.Deleted == 0 || l.Gone >= life.Gone)
		return l.Token < life.Token && throughout && (l.Kind == "" || l.Kind != life.Kind)
	})
}
