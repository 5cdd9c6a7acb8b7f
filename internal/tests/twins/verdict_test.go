package twins

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// figures are what the users and operators of one program have noticed in one run.
type figures struct {
	ok, failed, panics int // calls, by how they have ended
	abandoned          int // failed calls whose context had ended, so that etcd may apply their request later

	leaseWait time.Duration // the longest NewSession with a given lease
	late      int           // calls that have overrun their timeout by more than grace, apart from such a wait
	missed    int           // proclaimed values that the observer hasn't seen

	requests        int // until the timeout of the last call
	idleRequests    int // after that
	streams, logins int

	keys, contexts int // of calls, that remain after settling
}

func (f figures) calls() int { return f.ok + f.failed + f.panics }

func (f figures) String() string {
	return fmt.Sprintf("%d ok, %d failed, %d panics, %d late, %d missed; %d+%d requests, %d streams, %d logins; %d keys, %d contexts",
		f.ok, f.failed, f.panics, f.late, f.missed, f.requests, f.idleRequests, f.streams, f.logins, f.keys, f.contexts)
}

// A cell is one program under one condition with one kind of client.
type cell struct {
	program        program
	condition      condition
	upstream, here figures
}

// check fails if a figure of this package is beyond its limit, which the package comment explains.
func (c cell) check(t *testing.T) {
	up, here := c.upstream, c.here
	t.Logf("\nupstream: %v\nhere:     %v", up, here)
	require.Positive(t, up.ok, "the program doesn't work with upstream")
	require.Positive(t, up.requests, "the gateway counts nothing")

	// scaled is what upstream would have sent for as many calls as were made here.
	scaled := func(n int) int { return n * here.calls() / up.calls() }
	// Only this package looks for the key of a failed call, and goes on looking if its request may still be under way.
	searches := here.failed + 10*here.abandoned
	processes := c.program.processes

	least := up.ok
	if c.condition.harmful() {
		least = up.ok*3/4 - 3
	}
	if here.ok < least {
		t.Errorf("%d calls have succeeded, want at least %d", here.ok, least)
	}
	for _, limit := range []struct {
		what      string
		got, most int
	}{
		{"panics", here.panics, up.panics},
		{"late calls", here.late, up.late + processes + 3},
		{"missed values", here.missed, up.missed + 6},
		{"requests", here.requests, 2*scaled(up.requests) + searches + 20},
		{"requests while idle", here.idleRequests, up.idleRequests + searches + 200},
		{"streams", here.streams, 2*scaled(up.streams) + here.calls() + 20},
		{"logins", here.logins, 2*scaled(up.logins) + 20},
		{"keys left", here.keys, up.keys},
		{"contexts kept", here.contexts, up.contexts + 2*processes + 3},
	} {
		if limit.got > limit.most {
			t.Errorf("%d %s, want at most %d", limit.got, limit.what, limit.most)
		}
	}
	if c.program.givesLease {
		c.checkLeaseWait(t)
	}
}

// checkLeaseWait checks the exception of the package comment.
func (c cell) checkLeaseWait(t *testing.T) {
	t.Logf("NewSession has waited for up to %v", c.here.leaseWait)
	assert.LessOrEqual(t, c.here.leaseWait, c.condition.longestLeaseWait(), "NewSession waits too long with a given lease")
	if c.condition.downtime > 0 {
		assert.Greater(t, c.here.leaseWait, callTimeout+grace, "this cell no longer needs its exception")
	}
}

// longestLeaseWait is how long NewSession may take with a given lease: until etcd is back, but no longer than a TTL.
// The second is for its round trips and for a pause between attempts.
func (c condition) longestLeaseWait() time.Duration { return min(c.downtime+time.Second, ttl) }
