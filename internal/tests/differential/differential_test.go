package differential

import (
	"flag"
	"slices"
	"testing"
	"testing/synctest"

	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/testsize"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
	"example.com/etcd/concurrency/internal/tests/library"
)

var (
	programs  = flag.Uint64("programs", 100, "the number of programs to run")
	firstSeed = flag.Uint64("seed", 1, "the seed of the first program")
)

// maxFailures limits the output, because one bug usually fails many programs.
const maxFailures = 5

func TestMain(m *testing.M) {
	etcdtest.Economize()
	m.Run()
}

func TestPrograms(t *testing.T) {
	testsize.Large(t)
	steps, failures, counts := 0, 0, map[string]int{}
	for seed := *firstSeed; seed < *firstSeed+*programs && failures < maxFailures; seed++ {
		p := generate(seed)
		v := compare(t, p)
		steps += v.steps
		for name := range v.accepted {
			counts[name]++
		}
		if v.unexpected != nil {
			failures++
			p.steps = p.steps[:v.steps]
			p = p.shrink(func(p program) bool {
				shorter := compare(t, p)
				if shorter.unexpected != nil {
					v = shorter
				}
				return shorter.unexpected != nil
			})
			p.steps = p.steps[:v.steps]
			t.Errorf("seed %d, %v\nupstream: %v\nhere:     %v", seed, p, v.unexpected.upstream, v.unexpected.here)
		}
	}
	t.Logf("compared %d steps; programs with each accepted difference:", steps)
	for _, kind := range accepted {
		t.Logf("%5d %s", counts[kind.name], kind.name)
	}
}

// verdict is the result of running a program with both packages.
type verdict struct {
	steps      int             // that were compared
	accepted   map[string]bool // the names of the accepted differences that occurred
	unexpected *difference
}

// compare runs a program with both packages in lockstep. It stops at an unexpected difference, and
// at an accepted one after which the keys in etcd differ.
func compare(t *testing.T, p program) verdict {
	v := verdict{accepted: map[string]bool{}}
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		upstream, here := newWorld(b, library.Upstream, p), newWorld(b, library.Here, p)
		settle()
		for _, s := range p.steps {
			v.steps++
			d := &difference{step: s, election: p.election, state: upstream.stateOf(s), queueBefore: upstream.list(upstream.queue)}
			var upstreamResult, hereResult string
			if s.isOutage() {
				upstreamResult, hereResult = outage(b, s, upstream, here)
			} else {
				upstreamResult, hereResult = upstream.do(s), here.do(s)
			}
			settle()
			d.upstream, d.here = upstream.observe(upstreamResult), here.observe(hereResult)
			if d.upstream == d.here {
				continue
			}
			d.leaseGone = upstream.leaseGone(s.session)
			h := upstream.handles[s.session][s.handle]
			d.unacquired, d.everHeld, d.follower = h.unacquired, h.everHeld, h.follower
			i := slices.IndexFunc(accepted, func(k kind) bool { return k.matches(d) })
			if i < 0 {
				v.unexpected = d
				return
			}
			v.accepted[accepted[i].name] = true
			if d.upstream.queue != d.here.queue {
				return
			}
			upstream.endWaits(d.here)
		}
	})
	return v
}

func settle() {
	etcdtest.Settle()
	synctest.Wait()
}

// endWaits cancels the acquisitions that have returned in the other world, so that both can go on.
func (w *world) endWaits(other outcome) {
	for i, handles := range w.handles {
		for j, h := range handles {
			if h.call != nil && other.calls[i][j] != blocked {
				h.cancel()
				<-h.call.Done()
				h.call, h.observer = nil, nil
			}
		}
	}
}
