package history

import (
	"fmt"
	"slices"
)

// checkAnnouncements finds campaigns and proclamations that succeeded although the leader's key never had their value.
func checkAnnouncements(h History, tally Tally) (found []Violation) {
	names := queues(h)
	for _, a := range all(h, func(r Record) *Announcement { return r.Announcement }) {
		tally.Judge("value")
		life, _ := names[a.Name].life(a.Token)
		updated := slices.ContainsFunc(life.Updates, func(u Update) bool { return u.Value == a.Value })
		if life.Value != a.Value && !updated {
			found = append(found, Violation{"value", a.Package, a.At, fmt.Sprintf(
				"%v gave token %d of %q the value %q, which it never had", a.Who, a.Token, a.Name, a.Value)})
		}
	}
	return found
}

// checkReportedValues finds observers of this package that reported a leader with another value than it had.
func checkReportedValues(h History, tally Tally) (found []Violation) {
	names := queues(h)
	for _, s := range all(h, func(r Record) *Sighting { return r.Sighting }) {
		life, ok := names[s.Name].life(s.Token)
		if !ok || s.Package != Here {
			continue
		}

		tally.Judge("value")
		if stored := life.valueAt(s.To); s.Value != stored {
			found = append(found, Violation{"value", s.Package, s.At, fmt.Sprintf(
				"%v saw token %d lead %q with %q at revision %d, at which it had %q", s.Who, s.Token, s.Name, s.Value, s.To, stored)})
		}
	}
	return found
}

// valueAt returns the value of the key at a revision.
func (life Life) valueAt(rev int64) string {
	value := life.Value
	for _, u := range life.Updates {
		if u.Rev <= rev {
			value = u.Value
		}
	}
	return value
}
