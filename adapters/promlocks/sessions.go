package promlocks

import (
	"context"
	"errors"
	"maps"
	"math"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
)

// sessionMetrics tracks the sessions of a process and the keys that they have failed to delete.
type sessionMetrics struct {
	lost prometheus.Counter

	mu         sync.Mutex
	deadlines  map[clientv3.LeaseID]time.Time
	leftBehind map[string]clientv3.LeaseID // by key
	down       bool                        // no session was opened or renewed since the last failure
}

func newSessionMetrics(registry prometheus.Registerer) *sessionMetrics {
	m := &sessionMetrics{
		lost:       counter(registry, "lock_sessions_lost_total", "Sessions that expired or were revoked."),
		deadlines:  map[clientv3.LeaseID]time.Time{},
		leftBehind: map[string]clientv3.LeaseID{},
	}
	gaugeFunc(registry, "lock_session_left_seconds", "Time until the first session expires unless it is renewed.", m.secondsLeft)
	gaugeFunc(registry, "lock_keys_left_behind", "Keys of failed calls that still block a lock.", m.keysLeftBehind)
	return m
}

// onAlive handles both Opened and Renewed. Either ends an outage, because a replacement may be
// opened before the loss of the old session is reported.
func (m *sessionMetrics) onAlive(e concurrency.SessionEvent) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.deadlines[e.Lease] = time.Now().Add(e.Left)
	m.down = false
}

func (m *sessionMetrics) onOpenFailed(e concurrency.SessionEvent) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !errors.Is(e.Err, context.Canceled) {
		m.down = true
	}
}

func (m *sessionMetrics) onEnded(e concurrency.SessionEvent) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.deadlines, e.Lease)
	maps.DeleteFunc(m.leftBehind, func(_ string, lease clientv3.LeaseID) bool { return lease == e.Lease })
	if errors.Is(e.Err, concurrency.ErrSessionExpired) {
		m.down = true
		m.lost.Inc()
	}
}

// onFinished ends the outage of a RunLeader that was stopped, which needs no session any more. Only
// its event has no lease.
func (m *sessionMetrics) onFinished(e concurrency.LineEvent) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if e.Election && e.Lease == clientv3.NoLease && e.Err == nil {
		m.down = false
	}
}

func (m *sessionMetrics) onLeftBehind(e concurrency.LineEvent) {
	m.mu.Lock()
	defer m.mu.Unlock()
	// If the session has ended, the key expires with the lease and no event follows.
	if _, open := m.deadlines[e.Lease]; open {
		m.leftBehind[e.Key] = e.Lease
	}
}

func (m *sessionMetrics) onCleanedUp(e concurrency.LineEvent) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.leftBehind, e.Key)
}

func (m *sessionMetrics) secondsLeft() float64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.down {
		return 0
	}
	least := math.Inf(1)
	for lease, deadline := range m.deadlines {
		left := max(time.Until(deadline), 0)
		if left == 0 {
			// Nothing else would remove a renewal that was reported after its session had ended.
			delete(m.deadlines, lease)
		}
		least = min(least, left.Seconds())
	}
	return least
}

func (m *sessionMetrics) keysLeftBehind() float64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	return float64(len(m.leftBehind))
}
