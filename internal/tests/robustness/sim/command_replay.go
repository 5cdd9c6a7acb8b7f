package sim

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"example.com/etcd/concurrency/internal/tests/robustness/workload"
)

// checkReplay plays each seed twice, and reports whether all have done the same again. A violation that comes both times
// is no failure.
func (c *command) checkReplay(ctx context.Context) (passed bool, err error) {
	if c.Plain {
		return false, errors.New("seeds replay only with the overlay")
	}

	firsts, replayed := map[uint64]*workload.Report{}, 0
	err = c.playAll(ctx, c.seedsTwice, func(seed uint64, r *workload.Report) {
		first := firsts[seed]
		if first == nil {
			firsts[seed] = r
			return
		}
		delete(firsts, seed)

		world := NewPlan(seed, c.Options).World
		if err := compareRuns(first, r); err != nil {
			fmt.Fprintf(c.out, "seed %d (%s) DOES NOT REPLAY: %v\n", seed, world, err)
			return
		}
		replayed++
		fmt.Fprintf(c.out, "seed %d (%s) replays: checksum %v, %d violations\n", seed, world, r.Checksum, len(r.Violations))
	})
	if err != nil {
		return false, err
	}

	fmt.Fprintf(c.out, "%d of %d seeds replay.\n", replayed, c.replays)
	return replayed == c.replays, nil
}

// seedsTwice yields each seed of the check twice in a row.
func (c *command) seedsTwice(yield func(uint64) bool) {
	for run := range 2 * uint64(c.replays) {
		if !yield(c.seed + run/2) {
			return
		}
	}
}

// compareRuns returns an error unless two reports are of the same run.
func compareRuns(a, b *workload.Report) error {
	for _, r := range []*workload.Report{a, b} {
		if r.Kinds[processCrashed]+r.Kinds[processStuck] > 0 {
			return fmt.Errorf("a run has ended without a checksum: %s", r.Violations[0].Text)
		}
	}

	switch {
	case a.Checksum != b.Checksum:
		return fmt.Errorf("the checksums are %v and %v", a.Checksum, b.Checksum)
	case !slices.Equal(a.Violations, b.Violations):
		return errors.New("the messages are the same, but the violations differ")
	}
	return nil
}
