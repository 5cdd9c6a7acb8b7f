package endings

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
	"time"
)

// A condition is the state of etcd from just before the first step until the outage is over.
type condition string

const (
	present condition = "etcd present"
	away    condition = "etcd away"          // the server is stopped, so nothing is sent
	stalled condition = "connection stalled" // what the process sends arrives afterwards, even if it has given up
)

// A position is where the call is in the queue at the first step.
type position string

const (
	holding position = "holding"
	waiting position = "waiting" // behind a holder that releases when all has settled
)

// A disclosure is how the program knows the ID of its lease, which it might pass on.
type disclosure string

const (
	undisclosed disclosure = ""
	givenLease  disclosure = "WithLease"
	askedLease  disclosure = "Session.Lease"
)

// A row is one way for a process to end.
type row struct {
	*kind
	position position
	etcd     condition
	lease    disclosure
	steps    []event
	pause    time.Duration // from the return of one step to the next
}

// group describes all of the row but its order.
func (r row) group() string {
	group := fmt.Sprintf("%s, %s, %s", r.name, r.position, r.etcd)
	if r.lease != undisclosed {
		group += ", " + string(r.lease)
	}
	return group
}

func (r row) String() string {
	var steps []string
	for _, step := range r.steps {
		steps = append(steps, string(step))
	}
	return fmt.Sprintf("%s, pause %v: %s", r.group(), r.pause, strings.Join(steps, ", "))
}

func (r row) has(step event) bool { return slices.Contains(r.steps, step) }

// before reports whether the row has the step a, and has not taken b by then.
func (r row) before(a, b event) bool {
	i := slices.Index(r.steps, a)
	return i >= 0 && !slices.Contains(r.steps[:i], b)
}

// signal returns the step that cancels the context of the Session, Locks or RunLeader.
func (r row) signal() event {
	if r.has(cancelOption) {
		return cancelOption
	}
	return cancelConfig
}

// firstEnding returns the first step that ends something. With the option WithContext, Config.Context ends nothing.
func (r row) firstEnding() event {
	if r.steps[0] == cancelConfig && r.signal() != cancelConfig {
		return r.steps[1]
	}
	return r.steps[0]
}

// inSample reports whether the row is played without the flag -all. Each step on its own is, each pair of steps in its
// plainest variant, and one in 24 of the rest. That depends only on the row itself, so a new kind or step leaves the
// rest of the sample as it is.
func (r row) inSample() bool {
	plainPair := len(r.steps) == 2 && r.position == holding && r.etcd == present && r.lease == undisclosed && r.pause > stopping
	return len(r.steps) == 1 || plainPair || sha256.Sum256([]byte(r.String()))[0]%24 == 0
}

func allRows() (rows []row) {
	for _, k := range kinds {
		for _, steps := range orders(nil, k.owner.closers()) {
			staysHeld := k.keeps && slices.Equal(steps, []event{cancelCall})
			if !staysHeld && (!k.minor || len(steps) <= 2) {
				rows = append(rows, variants(k, steps)...)
			}
		}
	}
	return rows
}

// orders returns all ways to go on after the steps, each of which is taken once at most. To keep their number down,
// client.Close is followed by one step at most, and an order with two closers has one other step at most.
func orders(steps, closers []event) (all [][]event) {
	isCloser := func(step event) bool { return slices.Contains(closers, step) }
	for _, step := range append([]event{cancelConfig, cancelOption, cancelCall, closeClient}, closers...) {
		second := isCloser(step) && slices.ContainsFunc(steps, isCloser)
		if slices.Contains(steps, step) || second && len(steps) > 2 {
			continue
		}
		longer := append(slices.Clone(steps), step)
		all = append(all, longer)
		if !second && !slices.Contains(steps, closeClient) {
			all = append(all, orders(longer, closers)...)
		}
	}
	return all
}

// An order of that many steps is long. Most orders are, so they have fewer variants: one pause, and no disclosure.
const long = 4

// variants returns the rows of one order.
func variants(k *kind, steps []event) (rows []row) {
	for _, position := range []position{holding, waiting} {
		for _, pause := range pauses(position, steps) {
			for _, etcd := range []condition{present, away, stalled} {
				r := row{kind: k, position: position, etcd: etcd, steps: steps, pause: pause}
				rows = append(rows, r)
				if len(steps) >= long {
					continue
				}
				for _, lease := range k.owner.disclosures() {
					r.lease = lease
					rows = append(rows, r)
				}
			}
		}
	}
	return rows
}

// pauses lets the second step come at once, while the work stops, or after that and just before the outage is over.
func pauses(p position, steps []event) []time.Duration {
	all := []time.Duration{0, 1200 * time.Millisecond, outage - 50*time.Millisecond}
	switch {
	case len(steps) == 1:
		return all[:1]
	case len(steps) >= long:
		return all[1:2]
	case p == waiting: // it has no work
		return all[:2]
	}
	return all
}
