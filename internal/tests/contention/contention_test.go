package contention

import (
	"flag"
	"runtime/debug"
	"slices"
	"testing"
	"time"

	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/testsize"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
	"example.com/etcd/concurrency/internal/tests/library"
)

var (
	all  = flag.Bool("all", false, "play all rows and mixes instead of the sample")
	seed = flag.Uint64("seed", 1, "chooses the combinations, and the seeds of the arrivals and the network")
)

func TestMain(m *testing.M) {
	etcdtest.Economize()
	m.Run()
}

func TestRows(t *testing.T) {
	testsize.Large(t)
	percent := debug.SetGCPercent(400)
	t.Cleanup(func() { debug.SetGCPercent(percent) })

	played := unmixed("sample,", sample)
	if *all {
		played = slices.Concat(played, unmixed("", otherRows(*seed)), mixes)
	}
	for _, m := range played {
		t.Run(m.name, func(t *testing.T) {
			t.Parallel()
			upstream, here := average(t, m)
			for kind, r := range m.kinds {
				t.Run(string(r.shared), func(t *testing.T) {
					report(t, r, upstream[kind], here[kind])
					judge(t, r, upstream[kind], here[kind])
				})
			}
		})
	}
}

// A result is what one library has made of a row.
type result struct {
	loop, burst      pace
	steady, overload outcome
}

// plays is over how many seeds a row is judged. With a single one, luck decides about as much as the rules allow.
const plays = 3

// average plays a mix with each of the seeds, and returns the average results of each kind.
func average(t *testing.T, m mix) (upstream, here []result) {
	upstream, here = make([]result, len(m.kinds)), make([]result, len(m.kinds))
	for i := range uint64(plays) {
		theirs, ours := play(t, m, *seed*plays+i)
		for kind := range m.kinds {
			upstream[kind].addShare(theirs[kind])
			here[kind].addShare(ours[kind])
		}
	}
	return upstream, here
}

// addShare adds one of the plays to their average.
func (r *result) addShare(play result) {
	r.loop.addShare(play.loop)
	r.burst.addShare(play.burst)
	r.steady.addShare(play.steady)
	r.overload.addShare(play.overload)
}

func (p *pace) addShare(play pace) {
	p.perSecond += play.perSecond / plays
	p.requests += play.requests / plays
	p.slowest += play.slowest / plays
}

func (o *outcome) addShare(play outcome) {
	o.missed += play.missed / plays
	o.settled += play.settled / plays
}

// play returns the results of each kind.
func play(t *testing.T, m mix, seed uint64) (upstream, here []result) {
	kinds := len(m.kinds)
	upstream, here = make([]result, kinds), make([]result, kinds)

	options := virtual.Options{Seed: seed}
	if *all {
		options.RealTime = 30 * time.Minute // make nightly plays these rows at a low priority
	}
	virtual.Run(t, options, func(b *virtual.Bubble) {
		compare := func(name string, load func(kind int, s *service, r *result)) {
			m.run(b, library.Upstream, name, func(kind int, s *service) { load(kind, s, &upstream[kind]) })
			m.run(b, library.Here, name, func(kind int, s *service) { load(kind, s, &here[kind]) })
		}

		compare("loop", func(_ int, s *service, r *result) { r.loop = s.loop(kinds) })
		compare("burst", func(_ int, s *service, r *result) { r.burst = s.burst() })

		// The arrivals follow from what upstream can take. A caller allows the time of 24 commits, and its own.
		capacity := make([]float64, kinds)
		timeout := make([]time.Duration, kinds)
		m.run(b, library.Upstream, "alone", func(kind int, s *service) {
			capacity[kind] = upstream[kind].loop.perSecond
			timeout[kind] = s.alone() + seconds(24/capacity[kind])
		})

		compare("steady", func(kind int, s *service, r *result) {
			r.steady = s.serve(arrivals{name: "steady", burst: 20, perSecond: 0.7 * capacity[kind], timeout: timeout[kind]})
		})
		compare("overload", func(kind int, s *service, r *result) {
			r.overload = s.serve(arrivals{name: "arrivals", perSecond: 1.5 * capacity[kind], timeout: timeout[kind]})
		})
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
