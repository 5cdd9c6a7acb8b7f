package perclient

import (
	"sync"
	"time"
)

// A Limiter spaces out events, such as warnings. The zero value is ready to use.
type Limiter struct {
	mu   sync.Mutex
	next time.Time
}

// Allow reports whether an event may happen now. If so, it allows no other during the pause.
func (l *Limiter) Allow(pause time.Duration) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	if now.Before(l.next) {
		return false
	}
	l.next = now.Add(pause)
	return true
}
