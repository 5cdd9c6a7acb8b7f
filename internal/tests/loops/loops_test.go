package loops

import (
	"flag"
	"slices"
	"testing"

	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/testsize"
)

var (
	firstSeed = flag.Uint64("seed", 1, "the seed of the first run")
	runs      = flag.Uint64("runs", 8, "how often each fault is played")
)

func TestMain(m *testing.M) {
	etcdtest.Economize()
	m.Run()
}

// A cell is one shape under one fault.
type cell struct {
	shape shape
	fault fault
	runs  []pair // in the order of their seeds
}

func TestLoops(t *testing.T) {
	testsize.Large(t)

	var all []cell
	for _, f := range faults {
		t.Run(f.name, func(t *testing.T) {
			for _, c := range measure(t, f) {
				t.Run(c.shape.name, c.check)
				all = append(all, c)
			}
		})
	}
	t.Log(table(all))
}

// measure plays all runs of a fault, and returns a cell for each shape.
func measure(t *testing.T, f fault) []cell {
	var cells []cell
	for _, s := range shapes {
		cells = append(cells, cell{shape: s, fault: f})
	}

	for n := range *runs {
		for i, p := range play(t, f, *firstSeed+n) {
			cells[i].runs = append(cells[i].runs, p)
		}
	}
	return cells
}

func (c cell) check(t *testing.T) {
	if c.excused() {
		if !c.worse() {
			t.Errorf("This is no longer worse than with upstream, so remove its exception, which says:\n%s", c.shape.incurable)
		}
		return
	}

	for n, p := range c.runs {
		if p.worse() {
			t.Errorf("seed %d is worse than with upstream\nupstream: %v\nhere:     %v", *firstSeed+uint64(n), p.upstream, p.here)
		}
	}
}

func (c cell) worse() bool { return slices.ContainsFunc(c.runs, pair.worse) }

func (c cell) excused() bool { return c.shape.incurable != "" && c.fault.hitsStandby }
