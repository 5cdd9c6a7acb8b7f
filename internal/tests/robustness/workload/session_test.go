package workload

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/tests/robustness/history"
)

// A session must not be lost if nothing hindered its renewals. One on a lease that was taken over is excused until its
// first renewal is answered, if there was little time for that or some trouble.
func TestUnfoundedLosses(t *testing.T) {
	const life, opened = 6 * time.Second, 100 * time.Second
	mild := true
	lost := func(adopted bool, after time.Duration, trouble func(*Conditions)) bool {
		r := oneNode(Plan{Mild: mild})
		r.Nodes[0].SetRoundTrip(0, 600*time.Millisecond)
		r.Nodes[0].trips = r.Nodes[0].trips[2:]
		trouble(r.Nodes[0].Conditions)
		s := &session{since: opened, life: life, ttl: life, adopted: adopted}
		r.endings = []ending{{r.Nodes[0], opened + after, s}}
		return len(r.unfoundedLosses()) > 0
	}
	during := Span{101 * time.Second, 102 * time.Second}
	none := func(*Conditions) {}
	refused := func(c *Conditions) { c.Disturb(during, false) }
	silent := func(c *Conditions) { c.Silence(during) }
	renewals := func(c *Conditions) { c.Disturb(during, true) }

	assert.True(t, lost(false, life, none))
	assert.False(t, lost(false, life, renewals))
	assert.True(t, lost(false, life, refused), "no renewal was refused for too long")
	assert.False(t, lost(true, 2*time.Second, none), "three round trips and a quarter of a second")
	assert.True(t, lost(true, 3*time.Second, none))
	assert.False(t, lost(true, 3*time.Second, refused), "too little was left")
	assert.False(t, lost(true, 3*time.Second, silent))
	assert.True(t, lost(true, life, refused), "a renewal was answered")
	mild = false
	assert.True(t, lost(true, 3*time.Second, refused), "no renewal was hindered")
}

func TestUnfoundedLosses_AfterASlowGrant(t *testing.T) {
	const life, asked = 100 * time.Second, time.Hour
	var plan Plan
	unfounded := func(grant, roundTrip, lived time.Duration) bool {
		r := oneNode(plan)
		r.Nodes[0].SetRoundTrip(0, roundTrip)
		s := &session{since: asked + grant, opening: grant, life: life, ttl: life}
		r.endings = []ending{{r.Nodes[0], asked + lived, s}}
		return len(r.unfoundedLosses()) > 0
	}

	assert.False(t, unfounded(49*time.Second, 52*time.Second, life), "no renewal could be answered in time")
	assert.False(t, unfounded(49*time.Second, 51*time.Second, life), "nor with the jitter of the network")
	assert.True(t, unfounded(49*time.Second, 51*time.Second-time.Millisecond, life), "even with jitter, there was time")
	assert.True(t, unfounded(49*time.Second, 52*time.Second, life-time.Second), "before the deadline")
	assert.True(t, unfounded(47*time.Second, 52*time.Second, life))
	assert.True(t, unfounded(51*time.Second, 52*time.Second, life), "NewSession had to wait for a renewal")
	assert.True(t, unfounded(49*time.Second, 52*time.Second, 2*life), "the first renewal was answered")
	assert.True(t, unfounded(49*time.Second, 52*time.Second, life+instant), "without pauses, a deadline is exact")

	plan.Pauses = true
	assert.False(t, unfounded(49*time.Second, 52*time.Second, life+instant), "a pause has delayed the grant")
	assert.True(t, unfounded(49*time.Second, 52*time.Second, life+2*instant), "that is beyond the allowance")
}

// expiringHost is a host whose leases all have the same time left.
type expiringHost struct {
	Host
	left time.Duration
}

func (h expiringHost) LeaseTTL(clientv3.LeaseID) (time.Duration, bool) {
	return h.left.Truncate(time.Second), true
}

func TestMarginOfALostSession(t *testing.T) {
	const ttl, margin = 8 * time.Second, 2 * time.Second
	s := &session{ttl: ttl, life: ttl - margin, left: make(chan struct{})}
	tooLate := func(p Plan, left time.Duration) bool {
		r := oneNode(p)
		r.Host, r.rec = expiringHost{left: left}, history.NewRecorderSince(time.Now())
		w := &worker{Node: r.Nodes[0]}
		w.checkMargin(s)
		return len(r.violations) > 0
	}

	assert.False(t, tooLate(Plan{}, margin))
	assert.True(t, tooLate(Plan{}, margin-time.Microsecond))
	assert.False(t, tooLate(Plan{Pauses: true}, margin-time.Microsecond), "a pause came between the deadline and the check")
	assert.True(t, tooLate(Plan{Pauses: true}, margin/4))

	const gone = -time.Second
	assert.True(t, tooLate(Plan{}, gone))
	s.leave()
	assert.False(t, tooLate(Plan{}, gone), "the owner has revoked the lease")
	assert.True(t, tooLate(Plan{}, margin/4))
}
