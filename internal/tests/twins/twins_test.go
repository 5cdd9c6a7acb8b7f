package twins

import (
	"flag"
	"slices"
	"testing"

	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/testsize"
	"example.com/etcd/concurrency/internal/tests/library"
)

var all = flag.Bool("all", false, "play all cells instead of the sample")

var sample = []string{"outage/plain", "refusal/interceptor", "distant/metadata"}

func TestMain(m *testing.M) {
	etcdtest.Economize()
	m.Run()
}

func TestTwins(t *testing.T) {
	testsize.Large(t)
	for _, c := range conditions {
		for _, k := range kinds {
			name := c.name + "/" + k.name
			if c.refuses && !k.seesCallers() || !*all && !slices.Contains(sample, name) {
				continue
			}
			t.Run(name, func(t *testing.T) {
				t.Parallel()
				compare(t, c, k)
			})
		}
	}
}

// compare plays one run with each package, and checks the cell of each program.
func compare(t *testing.T, c condition, k kind) {
	upstream, here := play(t, library.Upstream, c, k), play(t, library.Here, c, k)
	if c.harmful() && upstream[0].failed == 0 {
		t.Errorf("The condition has no effect: with upstream, no call of the program %q has failed.", programs[0].name)
	}
	for i, p := range programs {
		t.Run(p.name, cell{program: p, condition: c, upstream: upstream[i], here: here[i]}.check)
	}
}
