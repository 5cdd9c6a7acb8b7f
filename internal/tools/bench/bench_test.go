package main

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// Each library goes first as often as second, and is never left out.
func TestOrder(t *testing.T) {
	first := [2]int{}
	for round := range 10 {
		o := order(round)
		require.Equal(t, 1, o[0]+o[1])
		first[o[0]]++
	}
	require.Equal(t, [2]int{5, 5}, first)
}

// sampleRow is a workload of which upstream needs a time of 100 and this package one of 30.
func sampleRow(goal float64, l *limits) row {
	return row{
		workload: workload{name: "work", goal: goal, limits: l, tries: true},
		base:     figures{times: []float64{100, 100}, allocs: []float64{7}, clients: []float64{10}, servers: []float64{20}, entries: 5, ops: 5, calls: 3, attempts: 9, p99: 5},
		here:     figures{times: []float64{30, 30}, allocs: []float64{8}, clients: []float64{6}, servers: []float64{15}, entries: 5, ops: 5, calls: 2, attempts: 2, p99: 4},
	}
}

func TestTables(t *testing.T) {
	missed := comparison("title", []row{sampleRow(0.2, nil), sampleRow(0.3, nil)}, true)
	require.Equal(t, []string{
		"work", "100ns", "30ns", "0.3", "0.3 to 0.3", "0.2", "no", "1", "1", "3", "2", "7", "8", "10ns", "6ns", "20ns", "15ns",
	}, missed.Rows[0])
	require.Equal(t, []string{"0.3", "yes"}, missed.Rows[1][5:7], "a goal is reached by what equals it")
	require.Equal(t, "–", comparison("", []row{sampleRow(0.2, nil)}, false).Rows[0][5])
	require.Equal(t, "upstream", missed.Head[1])
	beside := sampleRow(0, nil)
	beside.base.times, beside.workload.base = nil, &bareLine
	require.Equal(t, "bare", comparison("", []row{beside}, true).Head[1])
	busy := sampleRow(0.2, nil)
	busy.busy = true
	require.Equal(t, []string{"–", "–"}, comparison("", []row{busy}, true).Rows[0][11:13])
	short := summary("title", []row{sampleRow(0.2, nil), beside})
	require.Equal(t, [][]string{{"work", "100ns", "30ns", "0.3", "30ns", "21ns", "0.7"}}, short.Rows)
	for _, row := range missed.Rows {
		require.Len(t, row, len(missed.Head))
	}
	tried := conflicts("title", []row{sampleRow(0, nil), {}})
	require.Equal(t, [][]string{{"work", "9", "2", "5ns", "4ns"}}, tried.Rows)

	var text, page strings.Builder
	require.NoError(t, tried.Print(&text))
	tried.Markdown(&page)
	require.Equal(t, "\ntitle\n\nworkload  most attempts, upstream  here  p99, upstream  here\n"+
		"work      9                        2     5ns            4ns\n", text.String())
	require.Equal(t, "\ntitle\n\n| workload | most attempts, upstream | here | p99, upstream | here |\n"+
		"|---|---:|---:|---:|---:|\n| work | 9 | 2 | 5ns | 4ns |\n", page.String())
}

func TestBreaches(t *testing.T) {
	require.Empty(t, breaches([]row{sampleRow(0, nil), sampleRow(0, &limits{calls: 2, raft: 1, ratio: 0.3})}))
	require.Empty(t, breaches([]row{sampleRow(0.1, &limits{calls: 2, raft: 1})}), "a missed goal may be noise")
	require.Equal(t, []string{
		"work: 2 KV calls, at most 1", "work: 1 raft entries, at most 0.05", "work: 0.3 of upstream's time, at most 0.2",
	}, breaches([]row{sampleRow(0, &limits{calls: 1, ratio: 0.2})}))
}

func TestParse(t *testing.T) {
	o, err := parse([]string{"-rtt=0,5ms", "-sessions=1000,5000", "-workloads=STM", "-quick"})
	require.NoError(t, err)
	require.Equal(t, []time.Duration{0, 5 * time.Millisecond}, o.rtts)
	require.Equal(t, []int{1000, 5000}, o.sessions)
	require.True(t, o.workloads.MatchString("STM, blind write"))
	require.Equal(t, 3, o.rounds)
	for _, wrong := range []string{"more", "-rtt=fast", "-rounds=0", "-workloads=("} {
		_, err = parse([]string{wrong})
		require.Error(t, err, wrong)
	}
}

// Every workload has a name of its own, by which it is chosen, and work to do; what is
// done in parts is done wholly.
func TestWorkloads(t *testing.T) {
	names := map[string]bool{}
	for _, w := range workloads() {
		require.False(t, names[w.name], w.name)
		names[w.name] = true
		require.Positive(t, w.ops, w.name)
		require.Positive(t, w.workers, w.name)
		require.NotNil(t, w.hire, w.name)
		require.True(t, !w.drain || w.workers > w.ops, w.name)
	}
}
