package txn

import (
	"cmp"
	"time"
)

const (
	// initialWindow is large enough to keep a key busy, and small enough to see how quick the servers can be.
	initialWindow = 4
	// minEvidence is how many commits in a row have to be slow before that counts as more than chance.
	minEvidence = 4
)

// A window is how many transactions of a client may race for one key. It grows while commits are as quick as
// ever, and shrinks when they begin to wait for each other at the servers.
//
// It decides once in a round, which has at least as many commits as there are racers, and goes by the fastest of
// them. A backlog delays them all, whereas one slow member does not.
type window struct {
	size  int
	base  time.Duration // of a commit that no race has delayed
	round round

	// A backlog delays consecutive commits alike, so their difference is noise.
	last   time.Duration // that the latest commit has taken
	jitter time.Duration // the average difference
}

type round struct {
	began   time.Time
	commits int
	fastest time.Duration
}

func newWindow() *window { return &window{size: initialWindow, round: round{began: time.Now()}} }

// record notes the response to a commit for a key that has so many racers.
func (w *window) record(sent time.Time, racers int) {
	if sent.Before(w.round.began) { // it says nothing about the present size
		return
	}

	took := time.Since(sent)
	w.base = min(cmp.Or(w.base, took), took)
	w.jitter += ((took - cmp.Or(w.last, took)).Abs() - w.jitter) / 8
	w.last = took
	w.round.fastest = min(cmp.Or(w.round.fastest, took), took)
	w.round.commits++

	quick := w.round.fastest <= w.base+w.allowance()
	switch {
	case quick && w.round.commits >= racers:
		w.grow(racers)
	case w.round.commits >= max(racers, minEvidence):
		w.shrink()
	default:
		return
	}
	w.round = round{began: time.Now()}
}

// allowance returns how much longer than the base a commit may take without suggesting a backlog.
func (w *window) allowance() time.Duration {
	// Load also raises the jitter. Without a bound, a large window would excuse the delay that it causes.
	noise := min(2*w.jitter, w.base)
	return max(w.base/4, noise)
}

func (w *window) grow(racers int) {
	if racers >= w.size { // otherwise the servers have not shown that they can take this size
		w.size += 1 + w.size/8
	}
}

func (w *window) shrink() {
	if w.size == 1 {
		// Nobody races, so the window has not caused the delay: the servers have other work, or have moved away.
		w.base = w.round.fastest
		return
	}
	w.size /= 2
}
