package history

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"
)

// farewell is how much longer than other calls RunLeader may take to return, because it waits for etcd to delete its key.
const farewell = 4 * time.Second

// checkCalls finds calls that returned more than overdue after the end of their context, or after [Call.Due].
func checkCalls(h History, overdue time.Duration, tally Tally) (found []Violation) {
	for _, c := range all(h, func(r Record) *Call { return r.Call }) {
		due, what := c.Due, "the longest that it may take"
		if c.Ended > 0 {
			due, what = max(c.Ended, c.Call), "the end of its context"
		}
		if due == 0 {
			continue
		}

		limit := overdue
		if strings.HasPrefix(c.Op, "RunLeader") {
			limit += farewell
		}

		tally.Judge("wait")
		if late := c.Return - due; late > limit {
			found = append(found, Violation{"wait", c.Package, due, fmt.Sprintf(
				"%v: %s of %q returned %v after %s", c.Who, c.Op, c.Name, late, what)})
		}
	}
	return found
}

// position identifies a session in a queue.
type position struct {
	name  string
	lease int64
}

// checkOrder finds waiters that lost their position: a Lock or Campaign that acquired with a later key than its first one,
// which no other client had deleted. It ignores calls that overlap with others of the session in the same queue, or follow
// a failed one, because those may have created or deleted the key.
func checkOrder(h History, tally Tally) (found []Violation) {
	losses, calls := lossesOf(h), map[position][]Call{}
	for _, c := range all(h, func(r Record) *Call { return r.Call }) {
		if c.Package == Here && c.Lease != 0 && c.Name != "" {
			at := position{c.Name, c.Lease}
			calls[at] = append(calls[at], c)
		}
	}
	holds := map[position][]Hold{}
	for _, hold := range all(h, func(r Record) *Hold { return r.Hold }) {
		at := position{hold.Name, hold.Lease}
		holds[at] = append(holds[at], hold)
	}
	lives := map[position][]Life{}
	for _, life := range all(h, func(r Record) *Life { return r.Life }) {
		at := position{life.Name, life.Lease}
		lives[at] = append(lives[at], life)
	}
	for _, life := range all(h, func(r Record) *Life { return r.Life }) {
		at := position{life.Name, life.Lease}
		lost := losses.cap(life.Gone, Ticket{life.Name, life.Token}, life.Lease) < life.Gone
		served := slices.ContainsFunc(holds[at], func(h Hold) bool { return h.Token == life.Token })
		if served {
			tally.Judge("order") // it has kept its position to the end
			continue
		}
		if life.Deleted == 0 || lost || life.Kind+life.Number != "" {
			tally.Excuse("order")
			continue
		}

		judged := false
		for _, c := range calls[at] {
			if !waited(c, life, calls[at]) || replacesLostKey(c, life, lives[at], losses) {
				continue
			}
			judged = true
			if token := heldAfter(c, calls[at], holds[at]); token > life.Token && !reached(h, life.Deleted, c.Call) {
				found = append(found, Violation{"order", c.Package, life.Gone, fmt.Sprintf(
					"%v: %s of %q lost its position with token %d and came to own with %d",
					c.Who, c.Op, c.Name, life.Token, token)})
			}
		}
		tally.JudgeIf("order", judged)
	}
	slices.SortStableFunc(found, func(a, b Violation) int { return cmp.Compare(a.At, b.At) })
	return found
}

// waited reports whether c has succeeded and the key can only be one with which it waited. Events arrive late, never early.
func waited(c Call, life Life, others []Call) bool {
	if c.Op != "Lock" && c.Op != "Campaign" || c.Error != "" || life.Created < c.Call || life.Gone < c.Call {
		return false
	}
	for _, o := range others {
		before := o.Return <= c.Call
		if after := o.Call >= c.Return; o != c && !after && (!before || o.Error != "") {
			return false
		}
	}
	return true
}

// replacesLostKey reports whether another client has deleted an earlier key of c. The call had no position to keep then, and
// the later key may be that of a join that arrived late.
func replacesLostKey(c Call, later Life, lives []Life, lost losses) bool {
	return slices.ContainsFunc(lives, func(l Life) bool {
		return l.Token < later.Token && l.Created >= c.Call && lost.cap(l.Gone, Ticket{l.Name, l.Token}, l.Lease) < l.Gone
	})
}

// reached reports whether the store is known to have had the revision before the time. The arrival of an event can't show
// that, because the auditor's member may lag.
func reached(h History, rev int64, before time.Duration) bool {
	return slices.ContainsFunc(h, func(r Record) bool { return r.Hold != nil && r.Hold.Token >= rev && r.Hold.Start < before })
}

// heldAfter returns the token that c has acquired, or 0 if no hold was recorded. The hold begins before the next call of the
// session in the queue, except for Proclaim.
func heldAfter(c Call, others []Call, holds []Hold) (token int64) {
	until := time.Duration(math.MaxInt64)
	for _, o := range others {
		if o.Call >= c.Return && !strings.HasPrefix(o.Op, "Proclaim") {
			until = min(until, o.Call)
		}
	}
	for _, hold := range holds {
		if c.Return <= hold.Start && hold.Start < until {
			token, until = hold.Token, hold.Start
		}
	}
	return token
}

// checkStreams finds observers of this package that reported a revision and then an earlier one. Vacancies have none.
func checkStreams(h History, tally Tally) (found []Violation) {
	streams := map[int64][]Sighting{}
	for _, s := range all(h, func(r Record) *Sighting { return r.Sighting }) {
		if s.Stream != 0 && s.Token != 0 && s.Package == Here {
			streams[s.Stream] = append(streams[s.Stream], s)
		}
	}
	for _, reported := range streams {
		slices.SortStableFunc(reported, func(a, b Sighting) int { return cmp.Compare(a.At, b.At) })
		for i, s := range reported[1:] {
			tally.Judge("observer")
			if before := reported[i]; s.To < before.To {
				found = append(found, Violation{"observer", s.Package, s.At, fmt.Sprintf(
					"%v saw %q at revision %d after revision %d", s.Who, s.Name, s.To, before.To)})
			}
		}
	}
	slices.SortStableFunc(found, func(a, b Violation) int { return cmp.Compare(a.At, b.At) })
	return found
}
