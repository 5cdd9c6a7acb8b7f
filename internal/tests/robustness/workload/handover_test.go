package workload

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency/internal/tests/library"
	"example.com/etcd/concurrency/internal/tests/robustness/history"
)

// oneNode is a run with a node whose round trips take a second. The default TTL is 10 s.
func oneNode(p Plan, disturbed ...Span) *Run {
	p.Subject = library.Here.Name
	if p.TTLs == nil {
		p.TTLs = []int{10}
	}
	n := &Node{Run: &Run{Plan: p, tally: history.Tally{}}, Conditions: newConditions(true), lib: library.Here}
	n.SetRoundTrip(0, time.Second)
	for _, s := range disturbed {
		n.DisturbAll(s)
	}
	n.Nodes = []*Node{n}
	return n.Run
}

// A waiter has four round trips and a quarter of a second after the key ahead was deleted, and a round trip for each
// other worker of its node.
func TestLateHandovers(t *testing.T) {
	const name, lease = "queue/lock-0", 9
	late := func(workers int, returned time.Duration, disturbed ...Span) []history.Violation {
		return oneNode(Plan{Workers: workers}, disturbed...).lateHandovers(history.History{
			{Life: &history.Life{Name: name, Token: 7, Lease: lease, Created: 120 * time.Second}},
			{Life: &history.Life{Name: name, Token: 5, Created: 110 * time.Second, Deleted: 8, Gone: 200 * time.Second}},
			{Life: &history.Life{Name: name, Token: 6, Created: 111 * time.Second, Deleted: 9, Gone: 130 * time.Second}},
			{Call: &history.Call{Op: "Lock", Name: name, Lease: lease, Call: 119 * time.Second, Return: returned}},
			{Hold: &history.Hold{Name: name, Token: 7, Lease: lease, Start: returned}},
		})
	}
	assert.Empty(t, late(1, 204250*time.Millisecond))
	found := late(1, 204251*time.Millisecond)
	require.Len(t, found, 1)
	assert.Contains(t, found[0].Text, "whose turn came at 3m20s, waited for 4.251s")
	assert.Empty(t, late(3, 206250*time.Millisecond))
	assert.NotEmpty(t, late(3, 206251*time.Millisecond))
}

func TestLateHandovers_CallThatGivesUp(t *testing.T) {
	late := func(ended time.Duration) []history.Violation {
		return oneNode(Plan{Workers: 1}).lateHandovers(history.History{
			{Life: &history.Life{Name: "a", Token: 5, Deleted: 8, Gone: 20 * time.Second}},
			{Life: &history.Life{Name: "a", Token: 7, Lease: 9, Created: time.Second}},
			{Call: &history.Call{Op: "Lock", Name: "a", Lease: 9, Ended: ended, Return: ended, Error: "context canceled"}},
		})
	}
	assert.Empty(t, late(19*time.Second))
	assert.Empty(t, late(24*time.Second))
	assert.NotEmpty(t, late(25*time.Second))
}

// A Lock keeps the session's key, while one Do waits for another.
func TestLateHandovers_TurnsOfOneSession(t *testing.T) {
	const s = time.Second
	late := func(called, began time.Duration) []history.Violation {
		return oneNode(Plan{Workers: 1}).lateHandovers(history.History{
			{Life: &history.Life{Name: "a", Token: 7, Lease: 9, Created: s}},
			{Call: &history.Call{Op: "Do", Name: "a", Lease: 9, Call: s, Return: 20 * s}},
			{Call: &history.Call{Op: granted, Name: "a", Lease: 9, Call: called, Return: began}},
			{Hold: &history.Hold{Name: "a", Token: 7, Lease: 9, Start: began, End: began}},
			{Call: &history.Call{Op: "Do", Name: "a", Lease: 9, Call: called, Return: began}},
		})
	}
	for _, called := range []time.Duration{s, 2 * s} {
		assert.Empty(t, late(called, 24*s))
		assert.NotEmpty(t, late(called, 25*s))
	}
}

func TestJudgeNotice(t *testing.T) {
	const s = time.Second
	late := func(noticed time.Duration, fault func(*Conditions, Span), during Span) bool {
		n := oneNode(Plan{Workers: 1}).Nodes[0]
		fault(n.Conditions, during)
		return n.judgeNotice("idle", 50*s, Span{100 * s, noticed}, 10*s) != ""
	}
	outage, deadStream := (*Conditions).DisturbAll, (*Conditions).DisturbWatches

	assert.True(t, late(105*s, outage, Span{0, 79 * s}), "the fault is long over")
	assert.False(t, late(115*s, outage, Span{0, 99 * s}), "a TTL, a second, and four round trips")
	assert.True(t, late(116*s, outage, Span{0, 99 * s}))
	assert.False(t, late(215*s, outage, Span{0, 200 * s}), "the time of an outage does not count")
	assert.True(t, late(216*s, outage, Span{0, 200 * s}))
	assert.False(t, late(115*s, deadStream, Span{0, 200 * s}))
	assert.True(t, late(116*s, deadStream, Span{0, 200 * s}), "reads have to make up for it")

	ownStream := (*Conditions).KillOwnStreams
	assert.False(t, late(115*s, ownStream, Span{0, 51 * s}), "the call may still have that stream")
	assert.True(t, late(116*s, ownStream, Span{0, 51 * s}))
	assert.True(t, late(105*s, ownStream, Span{0, 49 * s}), "the call began later")
}

func TestOpeningsOfBursts(t *testing.T) {
	openings := func(lib library.Library, workers int, kinds ...Kind) time.Duration {
		n := oneNode(Plan{Workers: workers, Burst: 40, Kinds: kinds}).Nodes[0]
		n.lib = lib
		return n.openings()
	}
	single, burst := Kind{}, Kind{Here: true, Bursts: true}
	assert.EqualValues(t, 1, openings(library.Here, 2, single))
	assert.EqualValues(t, 3, openings(library.Here, 2, single, burst), "a watch may be the fourth on its stream")
	assert.EqualValues(t, 5, openings(library.Here, 6, single, burst))
	assert.EqualValues(t, 1, openings(library.Upstream, 2, single, burst), "such a node starts no bursts")
}

func TestOpeningsOfReaders(t *testing.T) {
	openings := func(wrapped bool, kind string) time.Duration {
		demand := Demand{Kinds: []string{kind}, Interval: 10 * time.Millisecond, Wait: 800 * time.Millisecond}
		return oneNode(Plan{WrappedWatcher: wrapped, Workers: 2, Demands: []Demand{demand}}).Nodes[0].openings()
	}
	assert.EqualValues(t, 9, openings(true, "r"), "80 readers wait, on eight streams")
	assert.EqualValues(t, 1, openings(true, ""), "writers join one after the other")
	assert.EqualValues(t, 1, openings(false, "r"), "equal watches are merged")
}

func TestTurnOf(t *testing.T) {
	life := func(token int64, kind string, gone time.Duration) history.Record {
		return history.Record{Life: &history.Life{Name: "a", Token: token, Kind: kind, Deleted: 100, Gone: gone}}
	}
	queue := queueHistories(history.History{
		life(2, "p", 50), life(3, "", 20), life(4, "p", 40), life(5, "p", 60), life(6, "p", 70),
		{Life: &history.Life{Name: "b", Token: 7, Created: 1}},
		{Life: &history.Life{Name: "b", Token: 8, Created: 2}},
	})
	for most, turn := range map[int]time.Duration{0: 20, 1: 60, 2: 50, 3: 40, 4: 20} {
		at, ok := queue["a"].turnOf(history.Hold{Token: 6, Kind: "p", Most: most})
		assert.True(t, ok)
		assert.Equal(t, turn, at, "%d at once", most)
	}
	at, ok := queue["a"].turnOf(history.Hold{Token: 6})
	assert.True(t, ok)
	assert.EqualValues(t, 60, at, "an exclusive owner waits for all")

	at, ok = queue["b"].turnOf(history.Hold{Token: 7})
	assert.True(t, ok)
	assert.EqualValues(t, 1, at)
	_, ok = queue["b"].turnOf(history.Hold{Token: 8})
	assert.False(t, ok, "the key ahead exists")
}

// With round trips of a second and a TTL of 10 s, a key may stay for 31 s.
func TestUnwantedKeys_OfCallsThatMayNotShare(t *testing.T) {
	const s = time.Second
	stray := func(seen bool, stays time.Duration, otherFailures ...time.Duration) bool {
		r := oneNode(Plan{Intercepted: seen})
		r.audit = &auditor{}
		h := history.History{
			{Life: &history.Life{Name: "a", Token: 5, Lease: 1, Created: 100 * s, Deleted: 6, Gone: 100*s + stays}},
			{Call: &history.Call{Op: "Lock", Name: "a", Lease: 1, Return: 100 * s, Error: "canceled"}},
		}
		for _, at := range otherFailures {
			h = append(h, history.Record{Call: &history.Call{Op: "Lock", Name: "b", Lease: 1, Return: at, Error: "canceled"}})
		}
		return len(r.unwantedKeys(h, time.Hour)) > 0
	}
	assert.True(t, stray(false, 32*s))
	assert.False(t, stray(true, 41*s), "its own read may be put off")
	assert.True(t, stray(true, 42*s))
	assert.False(t, stray(true, 61*s, 90*s, 110*s), "so may those of two other calls")
	assert.True(t, stray(true, 42*s, 60*s, 140*s), "those calls failed much earlier or later")
}
