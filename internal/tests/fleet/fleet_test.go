package fleet_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"text/tabwriter"

	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/testsize"
)

func TestMain(m *testing.M) {
	etcdtest.Economize()
	m.Run()
}

func TestGrowth(t *testing.T) {
	testsize.Large(t)
	for _, s := range subjects {
		t.Run(s.name, func(t *testing.T) {
			t.Parallel()
			results := []result{measure(t, s.upstream, s.phases)}
			for _, here := range s.here {
				results = append(results, measure(t, here, s.phases))
			}
			t.Log("\n" + table(s.phases, results))
			for _, here := range results[1:] {
				for i, ph := range s.phases {
					for u := range unit(len(unitNames)) {
						if err := judge(count{here.side, ph.name, u}, ph, here.of(i, u), results[0].of(i, u)); err != nil {
							t.Error(err)
						}
					}
				}
			}
		})
	}
}

// TestGrowth can't notice a needless entry if it never looks it up.
func TestAccepted_NamesOnlyWhatIsMeasured(t *testing.T) {
	for c := range accepted {
		if !slices.ContainsFunc(subjects, func(s subject) bool {
			return slices.ContainsFunc(s.here, func(here side) bool { return here.name == c.side }) &&
				slices.ContainsFunc(s.phases, func(ph phase) bool { return ph.name == c.phase })
		}) {
			t.Errorf("no subject has the side %q and the phase %q", c.side, c.phase)
		}
	}
}

// result has the cost of each phase for both sizes of fleet.
type result struct {
	side         string
	small, large []cost
}

func measure(t *testing.T, s side, phases []phase) result {
	return result{s.name, play(t, s, phases, small), play(t, s, phases, large)}
}

func (r result) of(phase int, u unit) growth { return growth{r.small[phase][u], r.large[phase][u]} }

func table(phases []phase, results []result) string {
	var text strings.Builder
	w := tabwriter.NewWriter(&text, 0, 0, 2, ' ', tabwriter.AlignRight)
	fmt.Fprint(w, "\t\t")
	for _, u := range unitNames {
		fmt.Fprintf(w, "%s: %d\t%d\t", u, small, large)
	}
	for i, ph := range phases {
		label := ph.name
		for _, r := range results {
			fmt.Fprintf(w, "\n%s\t%s\t", label, r.side)
			label = ""
			for u := range unit(len(unitNames)) {
				fmt.Fprintf(w, "%d\t%d\t", r.of(i, u).small, r.of(i, u).large)
			}
		}
	}
	fmt.Fprintln(w)
	w.Flush()
	return text.String()
}
