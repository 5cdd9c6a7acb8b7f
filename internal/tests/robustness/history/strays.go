package history

import (
	"fmt"
	"slices"
	"time"
)

// A session deletes a key that no handle wants as soon as a server answers. So a key must not remain while its session lives,
// and its client is served for a time of strayFor without an outage.
const (
	strayFor = 5 * time.Second
	// outageAfter is how long a client may go without a prompt answer before that counts as an outage. Each one can cost
	// a deletion the round trips that it has made so far.
	outageAfter = time.Second
	// landing is how long after a call a key may appear and still be checked. The session looks for later ones at
	// ever longer intervals.
	landing = 2 * time.Second
	// PacedFor is how much later a session may look for the key of a late join if its reads have been slow. See pace in
	// internal/lock. The history doesn't show those reads, so every session gets this allowance.
	PacedFor = 10 * time.Second
)

type span struct{ from, to time.Duration }

// checkStrays finds keys that no handle of this package wanted, and that blocked the queue although their session could have
// deleted them.
func checkStrays(h History, tally Tally) (found []Violation) {
	used, users := map[position][]span{}, map[position]Who{}
	ofSession, ofClient := map[int64][]span{}, map[Who][]span{} // the calls that were answered
	for _, c := range all(h, func(r Record) *Call { return r.Call }) {
		if c.Package != Here || c.Lease == 0 {
			continue
		}
		at, s := position{c.Name, c.Lease}, span{c.Call, c.Return}
		used[at], users[at] = append(used[at], s), c.Who
		if c.Name != "" && c.Op != Beside && (c.Error == "" || c.Error == locked) {
			ofSession[c.Lease] = append(ofSession[c.Lease], s)
			ofClient[c.Who] = append(ofClient[c.Who], s)
		}
	}
	for _, hold := range all(h, func(r Record) *Hold { return r.Hold }) {
		at := position{hold.Name, hold.Lease}
		used[at] = append(used[at], span{hold.Start, hold.End})
	}

	held := h.Held()
	for _, life := range all(h, func(r Record) *Life { return r.Life }) {
		at := position{life.Name, life.Lease}
		who, ours := users[at]
		if !ours || life.Deleted == 0 {
			continue
		}
		idle := time.Duration(0) // since when nobody has used it
		for _, s := range used[at] {
			if s.from < life.Gone {
				idle = max(idle, s.to)
			}
		}
		if life.Unknown || life.Created > idle+landing {
			tally.Excuse("stray")
			continue // the session's next read may be far off
		}
		tally.Judge("stray")

		// If the key was held, only its event was late, and not its join.
		due := max(idle, life.Created)
		if life.Created > idle && !held[Ticket{life.Name, life.Token}] {
			due += PacedFor
		}

		alive := span{due, due} // as far as the calls of the session show
		for _, s := range ofSession[life.Lease] {
			if s.from >= due && s.to <= life.Gone {
				alive.to = max(alive.to, s.to)
			}
		}

		if served := longestService(ofClient[who], alive); served.to-served.from >= strayFor {
			found = append(found, Violation{"stray", Here, served.to, fmt.Sprintf(
				"token %d of %v stayed in the queue of %q for %v after its last use, while its client was served from %v on",
				life.Token, who, life.Name, life.Gone-max(idle, life.Created), served.from)})
		}
	}
	return found
}

// longestService returns the longest time in which calls were answered promptly, without an outage. Only calls within the bounds count.
func longestService(calls []span, bounds span) (longest span) {
	var answers []time.Duration
	for _, c := range calls {
		if c.from >= bounds.from && c.to <= bounds.to && c.to-c.from <= outageAfter {
			answers = append(answers, c.to)
		}
	}
	slices.Sort(answers)

	current := span{bounds.from, bounds.from}
	for _, at := range answers {
		if at-current.to > outageAfter {
			current.from = at
		}
		current.to = at
		if current.to-current.from > longest.to-longest.from {
			longest = current
		}
	}
	return longest
}
