package workload

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency/internal/tests/robustness/history"
)

// An observer has four round trips and a quarter of a second to report a leader who lasts.
func TestStaleObservers(t *testing.T) {
	const name, at = "queue/election-0", 200 * time.Second
	stale := func(reported time.Duration, token int64, lasts time.Duration, disturbed ...Span) []history.Violation {
		r := oneNode(Plan{Workers: 1}, disturbed...)
		r.followed = []followed{{r.Nodes[0], name, "Observe", 3, Span{100 * time.Second, 900 * time.Second}}}
		return r.staleObservers(history.History{
			{Life: &history.Life{Name: name, Token: 5, Created: 90 * time.Second, Deleted: 8, Gone: at}},
			{Life: &history.Life{Name: name, Token: 7, Created: 120 * time.Second, Deleted: 9, Gone: at + lasts}},
			{Sighting: &history.Sighting{Name: name, Stream: 3, Token: 5, At: 101 * time.Second}},
			{Sighting: &history.Sighting{Name: name, Stream: 3, Token: token, At: reported}},
			{Sighting: &history.Sighting{Name: name, Stream: 4, Token: 7, At: at}},
		})
	}
	const bound = 4250 * time.Millisecond
	assert.Empty(t, stale(at+bound, 7, time.Minute))
	found := stale(at+bound+1, 7, time.Minute)
	require.Len(t, found, 1)
	assert.Contains(t, found[0].Text, "which led since 3m20s, for 4.25")
	assert.NotEmpty(t, stale(at+1, 6, time.Minute), "of another leader")
	assert.Empty(t, stale(at+bound+1, 7, bound), "one who is gone by then need not be reported")
	assert.Empty(t, stale(at+bound+1, 7, time.Minute, Span{190 * time.Second, 191 * time.Second}))
}

func TestLeaderships(t *testing.T) {
	queue := queueHistories(history.History{
		{Life: &history.Life{Name: "a", Token: 5, Value: "first", Created: 10, Deleted: 9, Gone: 30}},
		{Life: &history.Life{Name: "a", Token: 6, Value: "waiting", Created: 20, Updates: []history.Update{
			{Value: "second", At: 25}, {Value: "third", At: 40},
		}}},
	})["a"]

	assert.Equal(t, []leadership{
		{Span{5, 10}, leader{}},
		{Span{10, 30}, leader{5, "first"}},
		{Span{30, 40}, leader{6, "second"}},
		{Span{40, 50}, leader{6, "third"}},
	}, queue.leaderships(Span{5, 50}))
}
