package workload

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/tests/robustness/history"
)

func TestUnavailableWithoutAFault(t *testing.T) {
	wrong := func(trip time.Duration) bool {
		r := oneNode(Plan{})
		r.rec = history.NewRecorderSince(time.Now())
		w := &worker{Node: r.Nodes[0]}
		w.trips = []roundTrip{{length: trip}}

		err := errors.Join(concurrency.ErrNotAcquired, concurrency.ErrUnavailable)
		w.checkOutcome(t.Context(), newRequest("a", "", 0), false, false, err)
		r.checkDeferred()
		return len(r.violations) > 0
	}

	assert.True(t, wrong(100*time.Millisecond))
	assert.False(t, wrong(200*time.Millisecond), "a second has only five such round trips")
}
