package workload

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency/internal/tests/robustness/history"
)

// The joins of two sessions get the same token if they share a request. Only the older session has seen slow releases.
func TestPassedOnTooLong_JudgesEachSessionOfABatch(t *testing.T) {
	const fastFrom, taken, passed = 10 * time.Second, 30 * time.Second, 30*time.Second + 500*time.Millisecond
	r := oneNode(Plan{})
	r.measuring = map[history.Ticket]time.Duration{}
	r.Nodes[0].SetRoundTrip(fastFrom, time.Millisecond)

	var h history.History
	for name, s := range map[string]*session{"old": {since: fastFrom - time.Second}, "young": {since: fastFrom + time.Second}} {
		first := history.Hold{Name: name, Token: 5, Passed: 1, Start: taken, End: passed}
		second := history.Hold{Name: name, Token: 5, Passed: 2, Start: passed, End: passed}
		h = append(h, history.Record{Hold: &first}, history.Record{Hold: &second})
		r.noteMeasuring(s, first)
	}

	found := r.passedOnTooLong(h)

	require.Len(t, found, 1)
	require.Contains(t, found[0].Text, `"young"`)
}
