package history

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"
)

// lateness is how much later than its deadline a session may end, because timers are late on a busy machine.
const lateness = 250 * time.Millisecond

// overdue is how long after the end of its context a call may return.
const overdue = time.Second

// Violation is a broken promise.
type Violation struct {
	Property string // see the package comment of internal/tests/robustness/workload
	Package  string // that broke it
	At       time.Duration
	Text     string
}

// String is one line of a report.
func (v Violation) String() string {
	return fmt.Sprintf("%s, by %s, at %v: %s", v.Property, v.Package, v.At.Round(time.Microsecond), v.Text)
}

// Clock says how exact the times of a history are. The zero value allows for nothing.
type Clock struct {
	Real      bool          // timers and the auditor may be late
	Allowance time.Duration // how much later than promised a call may return
}

// Check returns the violations of all properties, in the order of time. The history must come from [Resolve].
// The cases are added to the tally.
func Check(h History, clock Clock, tally Tally) []Violation {
	checks := []func(History, Tally) []Violation{
		checkOverlaps, checkCrowds, checkTokens, checkRounds, checkVisits, checkClaims, checkOverstays, checkOrder,
		checkWrites, checkSightings, checkStreams, checkErrors, checkCommits, checkStore, checkBatches,
		checkAnnouncements, checkReportedValues,
	}
	if clock.Real {
		checks = append(checks, checkLateness, checkStrays)
	}
	found := checkCalls(h, overdue+clock.Allowance, tally)
	for _, check := range checks {
		found = append(found, check(h, tally)...)
	}
	slices.SortStableFunc(found, func(a, b Violation) int { return cmp.Compare(a.At, b.At) })
	return found
}

// all picks the records of one kind.
func all[T any](h History, field func(Record) *T) []T {
	var found []T
	for _, r := range h {
		if p := field(r); p != nil {
			found = append(found, *p)
		}
	}
	return found
}

// losses contains the time of the first [Loss] of each ticket and lease.
type losses struct {
	byTicket map[Ticket]time.Duration
	byLease  map[int64]time.Duration
}

func lossesOf(h History) losses {
	l := losses{map[Ticket]time.Duration{}, map[int64]time.Duration{}}
	latestFirst := all(h, func(r Record) *Loss { return r.Loss })
	slices.SortFunc(latestFirst, func(a, b Loss) int { return cmp.Compare(b.At, a.At) })
	for _, loss := range latestFirst {
		if loss.Token != 0 {
			l.byTicket[Ticket{loss.Name, loss.Token}] = loss.At
		}
		if loss.Lease != 0 {
			l.byLease[loss.Lease] = loss.At
		}
	}
	return l
}

// cap returns the end of an ownership by a key and a lease, which is no later than the loss of either.
func (l losses) cap(end time.Duration, t Ticket, lease int64) time.Duration {
	if at, ok := l.byTicket[t]; ok {
		end = min(end, at)
	}
	if at, ok := l.byLease[lease]; ok {
		end = min(end, at)
	}
	return end
}

// Holds returns the holds by name, in the order of their beginning. A hold ends at the latest at the deadline of its session,
// or at a [Loss], because the owner is not to blame for what happens later. Holds that began after that are left out.
func (h History) Holds() map[string][]Hold {
	losses, names := lossesOf(h), map[string][]Hold{}
	for _, hold := range all(h, func(r Record) *Hold { return r.Hold }) {
		if hold.Deadline > 0 {
			hold.End = min(hold.End, hold.Deadline)
		}
		hold.End = losses.cap(hold.End, Ticket{hold.Name, hold.Token}, hold.Lease)
		if hold.End >= hold.Start {
			names[hold.Name] = append(names[hold.Name], hold)
		}
	}
	for _, holds := range names {
		slices.SortStableFunc(holds, func(a, b Hold) int { return cmp.Compare(a.Start, b.Start) })
	}
	return names
}

// byName calls f in the order of the names.
func byName[T any](m map[string][]T, f func(name string, list []T)) {
	for _, name := range slices.Sorted(maps.Keys(m)) {
		f(name, m[name])
	}
}

// blame returns the package to which a violation by two holds is attributed: upstream's, if one of them uses it. Mistakes of
// this package are then found by checkClaims and checkOverstays, which look at single holds.
func blame(a, b Hold) string {
	if a.Package == Upstream || b.Package == Upstream {
		return Upstream
	}
	return a.Package
}

// beside reports whether two holds are of the same kind, so that both may own at the same time.
func (h Hold) beside(other Hold) bool { return h.Kind != "" && h.Kind == other.Kind }

// again reports whether two holds are the same ownership of one participant. Goroutines that share a LocalMutex have the same
// token, but exclude each other.
func (h Hold) again(other Hold) bool {
	return h.Who == other.Who && h.Token == other.Token && (h.Passed == 0 || other.Passed == 0)
}

// after reports whether the token is not smaller than the other's. Holds of a LocalMutex with the same token are ordered by
// Passed.
func (h Hold) after(other Hold) bool {
	if h.Token == other.Token && h.Passed != 0 && other.Passed != 0 {
		return h.Passed > other.Passed
	}
	return h.Token >= other.Token
}

// checkCrowds finds more owners of a kind at a time than are allowed.
func checkCrowds(h History, tally Tally) (found []Violation) {
	byName(h.Holds(), func(name string, holds []Hold) {
		var inside []Hold
		for _, a := range holds {
			inside = append(slices.DeleteFunc(inside, func(b Hold) bool { return b.End <= a.Start }), a)
			tokens := map[int64]bool{}
			for _, b := range inside {
				if a.beside(b) {
					tokens[b.Token] = true
				}
			}
			if a.Most == 0 {
				continue
			}

			tally.Judge("crowd")
			if len(tokens) > a.Most {
				found = append(found, Violation{"crowd", a.Package, a.Start, fmt.Sprintf(
					"%v came to hold %q with token %d as one of %d, of %d at most", a.Who, name, a.Token, len(tokens), a.Most)})
			}
		}
	})
	return found
}

// checkOverlaps finds two exclusive owners at a time. One participant may hold a lock twice with one token.
func checkOverlaps(h History, tally Tally) (found []Violation) {
	tally.countHolds("overlap", h)
	byName(h.Holds(), func(name string, holds []Hold) {
		for i, a := range holds {
			for _, b := range holds[i+1:] {
				if b.Start >= a.End {
					break
				}
				if a.again(b) || a.beside(b) {
					continue
				}
				if over := min(a.End, b.End) - b.Start; over > 0 {
					found = append(found, Violation{"overlap", blame(a, b), b.Start, fmt.Sprintf(
						"%q was held for %v by both %v with %v and %v with %v",
						name, over, a.Who, a.token(), b.Who, b.token())})
				}
			}
		}
	})
	return found
}

// token names the token in a report.
func (h Hold) token() string {
	if h.Passed != 0 {
		return fmt.Sprintf("token %d, %d", h.Token, h.Passed)
	}
	return fmt.Sprintf("token %d", h.Token)
}

// checkTokens finds exclusive owners with a smaller token than an earlier one.
func checkTokens(h History, tally Tally) (found []Violation) {
	tally.countHolds("token", h)
	byName(h.Holds(), func(name string, holds []Hold) {
		greatest := holds[0]
		for _, hold := range holds[1:] {
			if !hold.after(greatest) && !hold.beside(greatest) {
				found = append(found, Violation{"token", blame(greatest, hold), hold.Start, fmt.Sprintf(
					"%q was held by %v with %v after %v with %v",
					name, hold.Who, hold.token(), greatest.Who, greatest.token())})
			}
			if hold.after(greatest) {
				greatest = hold
			}
		}
	})
	return found
}

// queue is the history of the keys under one name.
type queue struct {
	lives   []Life // by token
	byToken map[int64]int
}

func queues(h History) map[string]*queue {
	names := map[string]*queue{}
	for name, lives := range h.Queues() {
		l := &queue{lives, map[int64]int{}}
		for i, life := range lives {
			if life.Name == name {
				l.byToken[life.Token] = i
			}
		}
		names[name] = l
	}
	return names
}

// checkBatches finds two tickets of one queue that were created by one request. Neither waits for the
// other. That is harmless only if both belong to locks nested in the queue.
func checkBatches(h History, tally Tally) (found []Violation) {
	byName(h.Queues(), func(name string, lives []Life) {
		for i, b := range lives[1:] {
			tally.Judge("batch")
			if a := lives[i]; a.Token == b.Token && (a.Name == name || b.Name == name) {
				found = append(found, Violation{"batch", Here, b.Created, fmt.Sprintf(
					"keys of %q and %q are in one queue, and both have token %d", a.Name, b.Name, a.Token)})
			}
		}
	})
	return found
}

// all returns the lives, the oldest first.
func (l *queue) all() []Life {
	if l == nil {
		return nil
	}
	return l.lives
}

func (l *queue) life(token int64) (Life, bool) {
	if l == nil {
		return Life{}, false
	}
	i, ok := l.byToken[token]
	if !ok {
		return Life{}, false
	}
	return l.lives[i], true
}

// stood reports whether the key existed at a revision.
func (life Life) stood(rev int64) bool {
	return life.Token <= rev && (life.Deleted == 0 || rev < life.Deleted)
}

// never is a revision that no store reaches.
const never = int64(1)<<62 - 1

// reign returns the revisions, the last one excluded, at which a token owned: no older key existed except those of its kind,
// and of those fewer than most. The range is empty if that was never so.
func (l *queue) reign(token int64, kind string, most int) (from, to int64) {
	life, ok := l.life(token)
	if !ok {
		return 0, 0
	}
	end := func(life Life) int64 {
		if life.Deleted == 0 {
			return never
		}
		return life.Deleted
	}
	from, to = token, end(life)
	var beside []int64 // when those of the kind were deleted
	for _, ahead := range l.lives[:l.byToken[token]] {
		if kind != "" && ahead.Kind == kind {
			beside = append(beside, end(ahead))
		} else {
			from = max(from, end(ahead))
		}
	}
	slices.Sort(beside)
	if n := len(beside) - most; most > 0 && n >= 0 {
		from = max(from, beside[n]) // n+1 of them were deleted, and most-1 were left
	}
	return from, to
}

// head returns the token at the head of the queue at a revision, 0 if it was empty.
func (l *queue) head(rev int64) int64 {
	if l == nil {
		return 0
	}
	for _, life := range l.lives {
		if life.stood(rev) {
			return life.Token
		}
	}
	return 0
}

// checkClaims finds holders that did not own at the revision that proved it, or at any revision if they name none.
func checkClaims(h History, tally Tally) (found []Violation) {
	names := queues(h)
	for _, hold := range all(h, func(r Record) *Hold { return r.Hold }) {
		tally.Judge("claim")
		l := names[hold.Name]
		switch from, to := reignOf(l, hold.Token, hold.Kind, hold.Most); {
		case from >= to:
			found = append(found, Violation{"claim", hold.Package, hold.Start, fmt.Sprintf(
				"%v held %q with token %d, which never owned", hold.Who, hold.Name, hold.Token)})
		case hold.Rev != 0 && (hold.Rev < from || hold.Rev >= to):
			found = append(found, Violation{"claim", hold.Package, hold.Start, fmt.Sprintf(
				"%v held %q with token %d as of revision %d, at which %d was at the head of the queue",
				hold.Who, hold.Name, hold.Token, hold.Rev, l.head(hold.Rev))})
		}
	}
	return found
}

func reignOf(l *queue, token int64, kind string, most int) (from, to int64) {
	if l == nil {
		return 0, 0
	}
	return l.reign(token, kind, most)
}

// checkOverstays finds holders that believed to own after their key was deleted, although nobody else deleted it.
func checkOverstays(h History, tally Tally) (found []Violation) {
	tally.countHolds("overstay", h)
	names := queues(h)
	byName(h.Holds(), func(name string, holds []Hold) {
		for _, hold := range holds {
			if life, ok := names[name].life(hold.Token); ok {
				found = append(found, overstay(hold, life)...)
			}
		}
	})
	return found
}

// overstay returns a violation if the hold outlasted its key.
func overstay(hold Hold, life Life) []Violation {
	if life.Deleted == 0 || hold.End <= life.Gone {
		return nil
	}
	return []Violation{{"overstay", hold.Package, life.Gone, fmt.Sprintf(
		"%v held %q with token %d for %v after its key was deleted", hold.Who, hold.Name, hold.Token, hold.End-life.Gone)}}
}

// checkLateness finds sessions that ended after their own deadline.
func checkLateness(h History, tally Tally) (found []Violation) {
	for _, hold := range all(h, func(r Record) *Hold { return r.Hold }) {
		tally.JudgeIf("lateness", hold.Deadline > 0)
		if late := hold.End - hold.Deadline; hold.Deadline > 0 && late > lateness {
			found = append(found, Violation{"lateness", hold.Package, hold.Deadline, fmt.Sprintf(
				"%v held %q with token %d for %v after its session's deadline",
				hold.Who, hold.Name, hold.Token, late)})
		}
	}
	return found
}

// checkWrites finds guarded writes that were carried out although their token was not at the head of the queue, or an older
// one than that of an earlier write. The head is not checked if the history has no such queue.
func checkWrites(h History, tally Tally) (found []Violation) {
	tokens, names := queues(h), map[string][]Write{}
	for _, w := range all(h, func(r Record) *Write { return r.Write }) {
		names[w.Name] = append(names[w.Name], w)
	}
	byName(names, func(name string, writes []Write) {
		slices.SortFunc(writes, func(a, b Write) int { return cmp.Compare(a.Rev, b.Rev) })
		l, greatest := tokens[name], writes[0]
		for _, w := range writes {
			tally.Judge("write")
			switch {
			case l != nil && l.head(w.Rev) != w.Token:
				found = append(found, Violation{"write", w.Package, w.At, fmt.Sprintf(
					"%v wrote under token %d of %q at revision %d, at which %d was at the head of the queue",
					w.Who, w.Token, name, w.Rev, l.head(w.Rev))})
			case w.Token < greatest.Token:
				found = append(found, Violation{"write", w.Package, w.At, fmt.Sprintf(
					"%v wrote under token %d of %q at revision %d, after token %d had at %d",
					w.Who, w.Token, name, w.Rev, greatest.Token, greatest.Rev)})
			default:
				greatest = w
			}
		}
	})
	return found
}

// checkSightings finds observers that reported a leader who did not lead, or a vacancy although somebody led all the time.
func checkSightings(h History, tally Tally) (found []Violation) {
	names := queues(h)
	for _, s := range all(h, func(r Record) *Sighting { return r.Sighting }) {
		l := names[s.Name]
		if s.Token == 0 && s.Package == Here && !l.vacant(s.From, s.To) && l.ledBy(s.Lease, s.From, s.To) {
			tally.Excuse("sighting") // Leader hides a key that its session is going to delete
			continue
		}

		tally.Judge("sighting")
		if s.Token == 0 {
			if !l.vacant(s.From, s.To) {
				found = append(found, Violation{"sighting", s.Package, s.At, fmt.Sprintf(
					"%v saw that nobody led %q at some revision from %d to %d, but somebody always did",
					s.Who, s.Name, s.From, s.To)})
			}
			continue
		}
		from, to := reignOf(l, s.Token, "", 0)
		if from >= to || s.To < from || s.From >= to {
			found = append(found, Violation{"sighting", s.Package, s.At, fmt.Sprintf(
				"%v saw token %d lead %q at revisions %d to %d, but it led from %d until %d",
				s.Who, s.Token, s.Name, s.From, s.To, from, to)})
		}
	}
	return found
}

// ledBy reports whether a key of the lease has led at a revision between the given ones.
func (l *queue) ledBy(lease, from, to int64) bool {
	return lease != 0 && slices.ContainsFunc(l.lives, func(life Life) bool {
		began, ended := reignOf(l, life.Token, "", 0)
		return life.Lease == lease && began < ended && began <= to && from < ended
	})
}

// vacant reports whether there was a revision, between the given ones, at which nobody led.
func (l *queue) vacant(from, to int64) bool {
	if l.head(from) == 0 {
		return true
	}
	for _, life := range l.lives { // a queue becomes empty with a deletion
		if life.Deleted > from && life.Deleted <= to && l.head(life.Deleted) == 0 {
			return true
		}
	}
	return false
}
