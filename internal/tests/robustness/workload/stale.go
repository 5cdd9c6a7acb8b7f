package workload

import (
	"fmt"
	"strings"
	"time"

	"example.com/etcd/concurrency/internal/tests/robustness/history"
)

// This file checks that observers keep up with the leaders and their values.

// followed is a call of Observe or Leaders, or one of RunLeader with WithLeaders.
type followed struct {
	*Node
	name, how string
	stream    int64
	during    Span // in which its reports are checked
}

// leadership is a span in which a token led with one value, or in which nobody did.
type leadership struct {
	Span
	leader
}

// String returns what an observer has to report.
func (l leadership) String() string {
	if l.token == 0 {
		return "that nobody led"
	}
	return fmt.Sprintf("token %d with %q, which led", l.token, l.value)
}

// leaderships returns the leaders of a queue and the vacancies between them, as far as they are within a span.
func (q *queueHistory) leaderships(within Span) (all []leadership) {
	if q == nil {
		return nil
	}
	add := func(from, to time.Duration, l leader) {
		if s := (Span{max(from, within.From), min(to, within.To)}); s.Length() > 0 {
			all = append(all, leadership{s, l})
		}
	}

	for i, freed := range q.freed {
		life := q.lives[i]
		add(freed, life.Created, leader{})

		since, value := max(freed, life.Created), life.Value
		for _, u := range life.Updates {
			add(since, u.At, leader{life.Token, value})
			since, value = max(since, u.At), u.Value
		}
		add(since, lifetime(life).To, leader{life.Token, value})
	}
	return all
}

// observerLimit returns within which time an observer gets over a member that does not respond; see
// maintainers/compatibility.md.
func (r *Run) observerLimit(stream int64) time.Duration {
	if r.needsNoSession(stream) {
		return time.Minute
	}
	return 2 * r.Plan.LongestTTL()
}

// staleObservers finds observers that did not report a leadership in time although it lasted. Observe reports no
// vacancies. For slow readers, see [followed.staleLeaders].
func (r *Run) staleObservers(h history.History) (found []history.Violation) {
	reported, queues := streamsOf(h), queueHistories(h)
	for _, f := range r.followed {
		if r.readsSlowly(f.stream) {
			continue
		}
		for _, l := range queues[f.name].leaderships(f.during) {
			if l.token == 0 && f.how == "Observe" {
				continue
			}

			unreported := l.unreported(reported[f.stream])
			if late := f.judgeNotice("stale", f.during.From, unreported, r.observerLimit(f.stream)); late != "" {
				found = append(found, violation(f.lib.Name, "stale", unreported.To,
					"%v: %s of %q did not report %v since %v, %s", f.who, f.how, f.name, l, l.From, late))
			}
		}
	}
	return found
}

// unreported returns the part of the leadership after which it was the observer's last report. That may be all of it.
func (l leadership) unreported(reported []history.Sighting) Span {
	until := l.To
	for _, s := range reported {
		switch {
		case s.At > l.To:
		case leader{s.Token, s.Value} == l.leader:
			until = min(until, max(s.At, l.From))
		case s.At < l.To: // at the very end, the next leader may be reported already
			until = l.To
		}
	}
	return Span{l.From, until}
}

// streamsOf returns the sightings by stream, in the order of time.
func streamsOf(h history.History) map[int64][]history.Sighting {
	reported := map[int64][]history.Sighting{}
	for _, record := range h {
		if s := record.Sighting; s != nil && s.Stream != 0 {
			reported[s.Stream] = append(reported[s.Stream], *s)
		}
	}
	return reported
}

// A glance is a call of LeaderStatus.Leader.
type glance struct {
	*Node
	running Span   // from the call of RunLeader until the glance
	own     string // the prefix of the values of its candidate
	saw     leader
}

// staleStatuses finds a LeaderStatus that did not name another candidate who had led for long enough.
func (r *Run) staleStatuses(h history.History) (found []history.Violation) {
	queue := queueHistories(h)[runElection]
	for _, g := range r.glances {
		for _, l := range queue.leaderships(g.running) {
			switch {
			case l.To < g.running.To: // it was over by then
			case l.leader == g.saw:
				r.Judged("status")
			case strings.HasPrefix(l.value, g.own): // the status does not name its own candidate once the term has ended
				r.Excused("status")
			default:
				if late := g.judgeNotice("status", g.running.From, l.Span, r.observerLimit(0)); late != "" {
					found = append(found, violation(g.lib.Name, "status", l.To,
						"%v: the status of %q did not say %v since %v, %s", g.who, runElection, l, l.From, late))
				}
			}
		}
	}
	return found
}
