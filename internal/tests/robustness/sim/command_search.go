package sim

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"slices"
	"time"

	"example.com/etcd/concurrency/internal/tests/robustness/workload"
)

// search plays one seed after another, and prints what they have found.
func (c *command) search(ctx context.Context) (passed bool, err error) {
	fmt.Fprintf(c.out, "%s, seed %d, %g virtual hours\n", c.Library.Name, c.seed, c.hours)
	began, total := time.Now(), workload.NewReport()
	err = c.playAll(ctx, c.seedsToSearch(total), func(_ uint64, r *workload.Report) {
		if len(r.Violations) > 0 && !c.upstream() { // at once, because the run may go on for hours
			fmt.Fprintln(c.out, r.Violations[0])
		}
		total.Add(r)
	})
	if err != nil {
		return false, err
	}

	// The report must not depend on the order in which the processes have ended.
	slices.SortStableFunc(total.Violations, func(a, b workload.Found) int { return cmp.Compare(a.Seed, b.Seed) })
	total.Print(c.out)
	if c.coverage != nil {
		if err := c.coverage.report(c.out, c.evidence); err != nil {
			return false, err
		}
	}
	fmt.Fprintf(c.out, "\nchecksum %v\n", total.Checksum)
	fmt.Fprintf(c.out, "It took %v, and %v of processor time.\n",
		time.Since(began).Round(time.Second), total.Processor.Round(time.Second))
	return c.conclude(total), nil
}

// seedsToSearch yields seeds until their worlds add up to the hours, or another flag ends the search. total is what has
// been found so far.
func (c *command) seedsToSearch(total *workload.Report) iter.Seq[uint64] {
	return func(yield func(uint64) bool) {
		began, left := time.Now(), time.Duration(c.hours*float64(time.Hour))
		for seed := c.seed; ; seed++ {
			if !yield(seed) {
				return
			}

			left -= NewPlan(seed, c.Options).Length
			late := c.limit > 0 && time.Since(began) > c.limit
			failed := c.failFast && len(total.Violations) > 0
			if left <= 0 || late || failed {
				return
			}
		}
	}
}

// conclude reports whether the search has passed, and prints how to follow up its violations.
func (c *command) conclude(total *workload.Report) (passed bool) {
	found := len(total.Violations) > 0
	if !c.upstream() {
		total.PrintHistories(c.out)
		c.printReplays(total.Violations)
		return !found
	}

	c.printReplays(total.Violations)
	if !found {
		fmt.Fprintln(c.errs, "virtual: no violation of upstream's package was found, so the checks may be broken")
	}
	return found
}

// replaysShown is for how many seeds the command is printed that replays them.
const replaysShown = 3

// printReplays prints how to replay the first seeds of violations, which are sorted by seed.
func (c *command) printReplays(violations []workload.Found) {
	firsts := slices.CompactFunc(slices.Clone(violations), func(a, b workload.Found) bool { return a.Seed == b.Seed })
	for _, v := range firsts[:min(len(firsts), replaysShown)] {
		// The violation is printed once more, because a log that is cut short may have only the end of its history.
		fmt.Fprintf(c.out, "\n%v\nTo play it again: %s\n", v, c.replayCommand(v.Seed))
	}
}
