package candidacy

import (
	"time"

	"example.com/etcd/concurrency/internal/retry"
)

const (
	minBackoff = time.Second
	maxBackoff = 30 * time.Second
	// longTerm shows that the work can succeed. Time as a standby does not, however long.
	longTerm = time.Minute
)

// A backoff has the pauses before restarts. The zero value is ready for use.
type backoff struct{ last time.Duration }

func (b *backoff) next() time.Duration {
	b.last = min(max(2*b.last, minBackoff), maxBackoff)
	return retry.Jitter(b.last)
}

// noteTerm resets the backoff after a term that was long, or whose work has succeeded and not returned at once.
func (b *backoff) noteTerm(length time.Duration, result error) {
	if length >= longTerm || length >= briefTerm && result == nil {
		b.last = 0
	}
}
