package workload

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"example.com/etcd/concurrency/internal/tests/robustness/history"
)

func TestUnknownKeys_OfAnOrphan(t *testing.T) {
	const lease, held, late, other = 1, 10, 11, 12
	const before, orphaned, after = 90 * time.Second, 100 * time.Second, 110 * time.Second
	r := &Run{
		orphaned: map[int64][]time.Duration{lease: {orphaned}},
		audit:    &auditor{delays: map[int64]time.Duration{late: after - before}},
	}
	unknown := r.unknownKeys(history.History{{Hold: &history.Hold{Token: held}}})

	assert.True(t, unknown(history.Life{Lease: lease, Token: other, Created: before}))
	assert.True(t, unknown(history.Life{Lease: lease, Token: other, Created: before, Deleted: 20, Gone: after}))
	assert.True(t, unknown(history.Life{Lease: lease, Token: late, Created: after}), "its join was under way")

	assert.False(t, unknown(history.Life{Lease: lease, Token: other, Created: after}), "the successor has put it")
	assert.False(t, unknown(history.Life{Lease: lease, Token: held, Created: before}))
	assert.False(t, unknown(history.Life{Lease: lease, Token: other, Deleted: 20, Gone: before}))
	assert.False(t, unknown(history.Life{Lease: lease + 1, Token: other, Created: before}))
}
