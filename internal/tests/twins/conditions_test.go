package twins

import (
	"context"
	"time"
)

// A condition is what the processes of a run have to cope with.
type condition struct {
	name      string
	roundTrip time.Duration
	downtime  time.Duration // of etcd, once in the run

	impatient bool // every third caller gives up within one round trip
	refuses   bool // of five callers, one has no permission, and one loses it during the call and then gives up
}

const (
	nearby = 2 * time.Millisecond
	never  = 24 * time.Hour // longer than any run
)

var conditions = []condition{
	{name: "healthy", roundTrip: nearby},
	{name: "distant", roundTrip: 120 * time.Millisecond, impatient: true},
	{name: "refusal", roundTrip: nearby, refuses: true},
	{name: "restart", roundTrip: nearby, downtime: ttl * 2 / 5}, // all sessions survive
	{name: "outage", roundTrip: nearby, downtime: 3 * ttl},      // all sessions end, but etcd extends their leases
}

func (c condition) harmful() bool { return c.impatient || c.refuses || c.downtime > 0 }

// caller returns for how long the caller whose turn it is has permission, and after how long it gives up.
func (c condition) caller(turn int) (permission, patience time.Duration) {
	switch {
	case c.impatient && turn%3 == 0:
		return never, c.roundTrip * 3 / 4
	case c.refuses && turn%5 == 0:
		return 0, never
	case c.refuses && turn%5 == 2:
		return 400 * time.Millisecond, 500 * time.Millisecond
	}
	return never, never
}

// callContext returns the context that a server would give to the handler of that caller.
func (c condition) callContext(parent context.Context, k kind, turn int) (context.Context, context.CancelFunc) {
	permission, patience := c.caller(turn)
	ctx, cancel := context.WithTimeout(k.withPermit(parent, time.Now().Add(permission)), callTimeout)
	givingUp := time.AfterFunc(patience, cancel)
	return ctx, func() {
		givingUp.Stop()
		cancel()
	}
}
