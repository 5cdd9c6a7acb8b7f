package fleet_test

import "fmt"

const (
	// Both sizes are above 16, where observers, waiters and double barriers change their ways.
	small, large = 25, 100
	// maxGrowth lies between the 4 of a linear count and the 16 of a quadratic one.
	maxGrowth = 8
	// noise is what renewals and periodic checks may add for each process, depending on the phase that they fall in.
	noise = 4
)

// growth is a count for both sizes of fleet.
type growth struct{ small, large int64 }

// linear reports whether the count grows at most in proportion to the fleet.
func (g growth) linear() bool { return g.large <= maxGrowth*max(g.small, noise*small) }

// obeysRule applies the rule of the package comment.
func obeysRule(ph phase, here, upstream growth) bool {
	return here.linear() || ph.turnout && !upstream.linear() && 3*here.large <= 5*upstream.large
}

// judge returns an error if a count is neither within the rule nor an accepted limit, or if it is both.
func judge(c count, ph phase, here, upstream growth) error {
	factor, listed := accepted[c]
	var fault string
	switch obeys := obeysRule(ph, here, upstream); {
	case obeys && listed:
		fault = "that is within the rule, so remove it from the accepted limits"
	case !obeys && !listed:
		fault = "that grows too fast"
	case listed && float64(here.large) > factor*large*large:
		fault = fmt.Sprintf("the accepted limit is %.0f", factor*large*large)
	default:
		return nil
	}
	return fmt.Errorf("%s, %s: %d and %d %s, where upstream needs %d and %d; %s",
		c.side, c.phase, here.small, here.large, c.unit, upstream.small, upstream.large, fault)
}
