package contention

import (
	"flag"
	"fmt"
	"runtime/debug"
	"testing"

	"example.com/etcd/concurrency/internal/etcdtest/virtual"
	"example.com/etcd/concurrency/internal/tests/library"
)

var (
	all  = flag.Bool("all", false, "play all rows instead of the sample")
	seed = flag.Uint64("seed", 1, "of the arrivals, the network and the combinations")
)

func TestRows(t *testing.T) {
	percent := debug.SetGCPercent(400)
	t.Cleanup(func() { debug.SetGCPercent(percent) })

	rows := sample
	if *all {
		rows = allRows(*seed)
	}
	for _, r := range rows {
		t.Run(r.String(), func(t *testing.T) {
			t.Parallel()
			upstream, here := play(t, r)
			report(t, r, upstream, here)
			judge(t, r, upstream, here)
		})
	}
}

// A result is what one library has made of a row.
type result struct {
	loop, burst      pace
	steady, overload outcome
}

// steadyPlays is over how many bursts the steady load is averaged. In a single one, luck decides about as many
// deadlines as the rules allow.
const steadyPlays = 3

// addShare adds one of those plays to their average.
func (o *outcome) addShare(play outcome) {
	o.missed += play.missed / steadyPlays
	o.settled += play.settled / steadyPlays
}

func play(t *testing.T, r row) (upstream, here result) {
	virtual.Run(t, virtual.Options{Seed: *seed}, func(b *virtual.Bubble) {
		upstream.loop = newService(b, r, library.Upstream, "loop").loop()
		here.loop = newService(b, r, library.Here, "loop").loop()

		upstream.burst = newService(b, r, library.Upstream, "burst").burst()
		here.burst = newService(b, r, library.Here, "burst").burst()

		// The arrivals follow from what upstream can take. A caller allows the time of 24 commits, and its own.
		capacity := upstream.loop.perSecond
		alone := newService(b, r, library.Upstream, "alone").share(8, 1).slowest
		timeout := alone + seconds(24/capacity)

		for play := range steadyPlays {
			name := fmt.Sprint("steady", play)
			steady := arrivals{name: name, burst: 20, perSecond: 0.7 * capacity, timeout: timeout}
			upstream.steady.addShare(newService(b, r, library.Upstream, name).serve(steady))
			here.steady.addShare(newService(b, r, library.Here, name).serve(steady))
		}

		overload := arrivals{name: "arrivals", perSecond: 1.5 * capacity, timeout: timeout}
		upstream.overload = newService(b, r, library.Upstream, "overload").serve(overload)
		here.overload = newService(b, r, library.Here, "overload").serve(overload)
	})
	return upstream, here
}

// report logs each figure as upstream's/ours.
func report(t *testing.T, r row, upstream, here result) {
	t.Logf("%v: loop %.0f/%.0f a second (%.2fx), %.1f/%.1f requests, slowest %d/%d ms; burst %.2fx; "+
		"missed %.1f/%.1f%%, then %d/%d ms; overload %.1f/%.1f%%", r,
		upstream.loop.perSecond, here.loop.perSecond, here.loop.perSecond/upstream.loop.perSecond,
		upstream.loop.requests, here.loop.requests,
		upstream.loop.slowest.Milliseconds(), here.loop.slowest.Milliseconds(),
		here.burst.perSecond/upstream.burst.perSecond,
		upstream.steady.missed, here.steady.missed,
		upstream.steady.settled.Milliseconds(), here.steady.settled.Milliseconds(),
		upstream.overload.missed, here.overload.missed)
}
