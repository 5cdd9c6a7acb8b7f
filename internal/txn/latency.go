package txn

import (
	"slices"
	"time"
)

// latencySamples is enough for several commits to each member of a cluster.
const latencySamples = 12

// latency describes how long the recent commits of a queue have taken. An average would not do: a client sends its
// requests to all members in turn, and one of them may be much slower than the others.
type latency struct {
	recent []time.Duration
	usual  time.Duration // on a member that is not slow
	uneven bool          // a quarter of the commits take more than twice that
}

func (l *latency) add(took time.Duration) {
	l.recent = append(l.recent, took)
	if len(l.recent) > latencySamples {
		l.recent = l.recent[1:]
	}

	sorted := slices.Clone(l.recent)
	slices.Sort(sorted)
	l.usual = sorted[len(sorted)/3]
	l.uneven = sorted[len(sorted)*3/4] > 2*l.usual
}
