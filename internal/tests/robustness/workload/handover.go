package workload

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"example.com/etcd/concurrency/internal/tests/robustness/history"
)

// These constants bound how long a lock may be free while a client waits for it. In the worst case, the lock becomes free
// just after the server has carried out a read for a repeated Campaign. Then the answer, the write of the new value, the
// creation of a watch, and another read follow one after the other. Every 100 ms, the server looks for events that a new
// watch has missed. The client may have to create other watches first, see openings.
const (
	handoverTrips = 4
	watchSync     = 250 * time.Millisecond
)

// noticeTime returns how long it may take to notice a change, given the longest round trip and for how long one of the
// connections was silent.
func (n *Node) noticeTime(trip, silent time.Duration) time.Duration {
	return (handoverTrips+n.openings())*trip + watchSync + silent
}

// openings returns how many other watches the client may have to create first. Each takes a round trip, because etcd's
// client creates the watches of a stream one after the other (watchGRPCStream.run in client/v3's watch.go).
//
// In a burst, a worker needs many watches at once. Without a password, internal/watch opens another stream when four are
// pending on each, so three are ahead at most. That holds up to eight streams, which the bursts hardly ever fill.
func (n *Node) openings() time.Duration {
	watches := n.Plan.Workers*max(n.Plan.Requests, 1) + len(n.Plan.Background)
	if slices.ContainsFunc(kindsFor(n.lib, n.Plan.Kinds), func(k Kind) bool { return k.Bursts }) {
		watches = max(watches, 4)
	}
	return time.Duration(watches - 1)
}

// unaffected reports whether no fault has affected a node in a span, and in the time before it for which a watch may be
// silent after a fault. It also returns the longest round trip, and how long a call may have waited for an answer on a
// silent connection before it was sent over the other one.
func (n *Node) unaffected(during Span) (trip, silent time.Duration, ok bool) {
	all := Span{max(during.From-watchPatience, 0), during.To}
	if n.halfSilent(all) {
		silent = n.Plan.LongestTTL()
	}
	return n.LongestRoundTrip(all), silent, n.undisturbed(all)
}

// noticeTimeIn is noticeTime in a span, and the longest round trip. For ok see unaffected.
func (n *Node) noticeTimeIn(during Span) (bound, trip time.Duration, ok bool) {
	trip, silent, ok := n.unaffected(during)
	return n.noticeTime(trip, silent), trip, ok
}

// node returns a node by its number in the history.
func (r *Run) node(client int) *Node { return r.Nodes[client-r.Plan.FirstClient] }

// queueHistory is the history of one queue.
type queueHistory struct {
	lives []history.Life  // in the order of arrival
	freed []time.Duration // by index, when all older keys were deleted; shorter than lives if one still exists
}

func queueHistories(h history.History) map[string]*queueHistory {
	queues := map[string]*queueHistory{}
	for name, lives := range h.Queues() {
		q := &queueHistory{lives: lives}
		queues[name] = q
		freed := time.Duration(0)
		for _, life := range q.lives {
			q.freed = append(q.freed, freed)
			if freed = max(freed, life.Gone); life.Deleted == 0 {
				break
			}
		}
	}
	return queues
}

// turnOf returns when a holder could acquire: when all older keys of other kinds were deleted, and fewer than Most of its own
// kind were left.
func (q *queueHistory) turnOf(hold history.Hold) (at time.Duration, ok bool) {
	i, found := slices.BinarySearchFunc(q.lives, hold.Token, func(l history.Life, token int64) int {
		return cmp.Compare(l.Token, token)
	})
	if !found {
		return 0, false
	}
	at = q.lives[i].Created
	var beside []time.Duration // when the older keys of its kind were deleted
	for _, life := range q.lives[:i] {
		gone := life.Gone
		if life.Deleted == 0 {
			gone = forever
		}
		if hold.Kind != "" && life.Kind == hold.Kind {
			beside = append(beside, gone)
		} else {
			at = max(at, gone)
		}
	}
	if free := len(beside) - hold.Most; hold.Most > 0 && free >= 0 { // so many have to be gone, and one more
		slices.Sort(beside)
		at = max(at, beside[free])
	}
	return at, at < forever
}

// waiting lists the operations that wait in one queue.
var waiting = []string{"Lock", "Campaign", "RLock", "Acquire", granted}

// lateHandovers finds calls that acquired more than noticeTime after they could have.
func (r *Run) lateHandovers(h history.History) (found []history.Violation) {
	type grant struct {
		name  string
		lease int64
		at    time.Duration
	}
	holds := map[grant]history.Hold{}
	for _, record := range h {
		if hold := record.Hold; hold != nil {
			holds[grant{hold.Name, hold.Lease, hold.Start}] = *hold
		}
	}
	queues := queueHistories(h)
	for _, record := range h {
		c := record.Call
		if c == nil || c.Error != "" || !slices.Contains(waiting, c.Op) {
			continue
		}
		hold, held := holds[grant{c.Name, c.Lease, c.Return}]
		queue := queues[c.Name]
		if !held || queue == nil {
			continue
		}
		turn, ok := queue.turnOf(hold)
		if !ok {
			continue
		}
		turn = max(turn, c.Call)
		bound, trip, ok := r.node(c.Client).noticeTimeIn(Span{turn, c.Return})
		r.judgedIf("idle", ok)
		if ok && c.Return-turn > bound {
			found = append(found, violation(c.Package, "idle", c.Return,
				"%v: %s of %q with token %d, whose turn came at %v, returned %v later, without a fault, with round trips of up to %v",
				c.Who, c.Op, c.Name, hold.Token, turn, c.Return-turn, trip))
		}
	}
	return found
}

// position identifies a session in a queue.
type position struct {
	name  string
	lease int64
}

// waitsForItself finds calls that waited for a lock which another handle of their session held all the time.
func (r *Run) waitsForItself(h history.History) (found []history.Violation) {
	holds := map[position][]history.Hold{}
	for _, record := range h {
		if hold := record.Hold; hold != nil && hold.Kind == "" {
			at := position{hold.Name, hold.Lease}
			holds[at] = append(holds[at], *hold)
		}
	}
	for _, record := range h {
		c := record.Call
		if c == nil || c.Op != "Lock" && c.Op != "Campaign" {
			continue
		}
		for _, hold := range holds[position{c.Name, c.Lease}] {
			if hold.Start > c.Call || hold.End <= c.Call {
				continue
			}
			waited := Span{c.Call, min(hold.End, c.Return)}
			bound, trip, ok := r.node(c.Client).noticeTimeIn(waited)
			r.judgedIf("idle", ok)
			if ok && waited.Length() > bound {
				found = append(found, violation(c.Package, "idle", c.Return,
					"%v: %s of %q waited for %v beside token %d of its own session, without a fault, with round trips of up to %v",
					c.Who, c.Op, c.Name, waited.Length(), hold.Token, trip))
			}
		}
	}
	return found
}

// followed is a call of Observe or Leaders.
type followed struct {
	*Node
	name, how string
	stream    int64
	during    Span // in which its reports are checked
}

// leadership is a span in which a token led, or in which nobody did, if the token is 0.
type leadership struct {
	Span
	token int64
}

// String returns what an observer has to report.
func (l leadership) String() string {
	if l.token == 0 {
		return "that nobody led"
	}
	return fmt.Sprintf("token %d, which led", l.token)
}

// leaderships returns the leaders of a queue and the vacancies between them.
func (q *queueHistory) leaderships() (all []leadership) {
	for i, freed := range q.freed {
		life := q.lives[i]
		if i > 0 {
			all = append(all, leadership{Span{freed, life.Created}, 0})
		}
		l := leadership{Span{max(freed, life.Created), forever}, life.Token}
		if life.Deleted != 0 {
			l.To = life.Gone
		}
		all = append(all, l)
	}
	return all
}

// staleObservers finds observers that did not report a leadership within noticeTime although it lasted. Only Leaders
// reports vacancies. For slow readers, see [followed.staleLeaders].
func (r *Run) staleObservers(h history.History) (found []history.Violation) {
	reported, queues := streamsOf(h), queueHistories(h)
	for _, f := range r.followed {
		queue := queues[f.name]
		if queue == nil || r.readsSlowly(f.stream) {
			continue
		}
		for _, l := range queue.leaderships() {
			if l.token == 0 && f.how != "Leaders" {
				continue
			}
			during := Span{max(l.From, f.during.From), min(l.To, f.during.To)}
			bound, trip, ok := f.noticeTimeIn(during)
			if during.Length() <= bound {
				continue
			}
			r.judgedIf("stale", ok)
			if !ok {
				continue
			}

			due := during.From + bound
			if last, ok := latestBefore(reported[f.stream], due); !ok || last.Token != l.token {
				found = append(found, violation(f.lib.Name, "stale", due,
					"%v: %s of %q had not reported %v since %v, %v later, without a fault, with round trips of up to %v",
					f.who, f.how, f.name, l, during.From, bound, trip))
			}
		}
	}
	return found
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

// latestBefore returns what was reported last at a moment.
func latestBefore(reported []history.Sighting, at time.Duration) (last history.Sighting, ok bool) {
	i := slices.IndexFunc(reported, func(s history.Sighting) bool { return s.At > at })
	if i < 0 {
		i = len(reported)
	}
	if i == 0 {
		return last, false
	}
	return reported[i-1], true
}

// use is a call or a hold of a session in a queue.
type use struct {
	Span
	client int
	token  int64 // of a hold, otherwise 0
}

// unwantedKeys finds keys that no handle wanted, and that blocked the queue for longer than their session needs to clean up.
// The delay of the request that created the key is added to that time.
func (r *Run) unwantedKeys(h history.History, end time.Duration) (found []history.Violation) {
	uses := map[position][]use{}
	for _, record := range h {
		switch c, hold := record.Call, record.Hold; {
		case c != nil && c.Lease != 0:
			at := position{c.Name, c.Lease}
			uses[at] = append(uses[at], use{Span{c.Call, c.Return}, c.Client, 0})
		case hold != nil:
			at := position{hold.Name, hold.Lease}
			uses[at] = append(uses[at], use{Span{hold.Start, hold.End}, hold.Client, hold.Token})
		}
	}
	for _, record := range h {
		if record.Life == nil {
			continue
		}
		life := *record.Life
		used := uses[position{life.Name, life.Lease}]
		if len(used) == 0 {
			continue
		}
		if life.Deleted == 0 {
			life.Gone = end
		}
		lastUse := life.Created
		for _, u := range used {
			if u.From < life.Gone || u.token == life.Token {
				lastUse = max(lastUse, u.To)
			}
		}
		n, idle := r.node(used[0].client), Span{lastUse, life.Gone}
		// The clean-up may have to read, to delete, and to read again.
		bound := 2*r.Plan.LongestTTL() + 5*time.Second + 6*n.LongestRoundTrip(idle) + r.audit.delayOf(life.Token)
		calm := n.longestCalm(idle, r.Plan.LongestTTL())
		stray := calm > bound && !life.Unknown
		r.judgedIf("stray", stray || idle.Length() <= bound)
		if stray {
			found = append(found, violation(n.lib.Name, "stray", life.Gone,
				"%v: token %d, lease %x, stayed in the queue of %q for %v after its last use, %v of them without a fault",
				n.who, life.Token, life.Lease, life.Name, idle.Length(), calm))
		}
	}
	return found
}
