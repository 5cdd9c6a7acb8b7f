package broker

import (
	"math"
	"sync"
	"time"
)

const (
	// halfLife is how quickly a slow response is forgotten.
	halfLife = 10 * time.Second
	// maxTimeout is longer than a server works on a write, which is 7 s by default. A response that takes
	// even longer has met an outage, an unresponsive member or throttling.
	maxTimeout = 10 * time.Second
)

// latency records how long etcd has recently taken to respond. The zero value is ready to use.
type latency struct {
	mu      sync.Mutex
	latest  time.Duration
	slowest time.Duration // fades with each later response
	updated time.Time
}

// observe records a response that took d.
func (l *latency) observe(d time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.latest = d
	if d > maxTimeout {
		return
	}
	now := time.Now()
	fade := math.Exp2(-float64(now.Sub(l.updated)) / float64(halfLife))
	l.slowest, l.updated = max(d, time.Duration(fade*float64(l.slowest))), now
}

// last returns how long the latest response took.
func (l *latency) last() time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.latest
}

// bound returns how long a request may take if it is merely slow, like the recent ones.
func (l *latency) bound() time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	return 3 * l.slowest
}

// timeout returns after how long a request counts as stuck.
func (l *latency) timeout() time.Duration { return min(max(l.bound(), responseWait), maxTimeout) }
