package main

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"
)

const prefix = "BenchmarkFreeLock/cluster=single/rtt=0s/goroutines="

var files = publication{results: "page.txt", chart: "page.svg", pages: []string{"page.md"}}

// publish updates page.md with the results and returns its text.
func publish(t *testing.T, results string) string {
	require.NoError(t, os.WriteFile("new.txt", []byte(results), 0o600))
	require.NoError(t, files.update([]string{"new.txt"}))
	text, err := os.ReadFile("page.md")
	require.NoError(t, err)
	return string(text)
}

func newPage(t *testing.T, text string) {
	t.Chdir(t.TempDir())
	require.NoError(t, os.WriteFile("page.md", []byte(text), 0o600))
}

func TestUpdate_RatioFollowsFromPrintedMedians(t *testing.T) {
	newPage(t, "before\n<!-- table FreeLock p99-sec -->\nstale\n<!-- end -->\nafter\n")
	require.Equal(t, `before
<!-- table FreeLock p99-sec -->

| cluster | rtt | goroutines | upstream | Locks.Do | spread |
|---|---|---|---:|---:|---:|
| single | 0s | 1 | 1 ms | 9 ms (9×) | ±10% |

<!-- end -->
after
`, publish(t, prefix+"1/lib=Locks.Do-2 1 13554000 p99-ns\n"+
		prefix+"1/lib=Locks.Do-2 1 8910000 p99-ns\n"+
		prefix+"1/lib=Locks.Do-2 1 8996000 p99-ns\n"+
		prefix+"1/lib=upstream-2 1 1506000 p99-ns\n"+
		prefix+"1/lib=upstream-2 1 900000 p99-ns\n"+
		prefix+"1/lib=upstream-2 1 1004000 p99-ns\n"))
}

func TestUpdate_RerunReplacesWholeRows(t *testing.T) {
	newPage(t, "<!-- machine . -->\n<!-- end -->\n<!-- table FreeLock ops/s -->\n<!-- end -->\n")
	publish(t, "date: Monday\n"+
		prefix+"1/lib=upstream 1 10 ops/s\n"+prefix+"1/lib=Locks.Do 1 20 ops/s\n"+
		prefix+"4/lib=upstream 1 30 ops/s\n"+prefix+"4/lib=Locks.Do 1 90 ops/s\n")
	page := publish(t, "date: Friday\n"+prefix+"1/lib=Locks.Do 1 25 ops/s\n")
	require.Contains(t, page, "| 1 | – | 25 |\n| 4 | 30 | 90 (3×) |\n")
	require.Contains(t, page, "* date: Friday\n* date: Monday\n")
	chart, err := os.ReadFile("page.svg")
	require.NoError(t, err)
	require.Contains(t, string(chart), "locks per second")
}

func TestUpdate_RejectsDamagedResults(t *testing.T) {
	newPage(t, "")
	require.NoError(t, os.WriteFile("new.txt", []byte(prefix+"1/lib=upstream 1 fast ops/s\n"), 0o600))
	require.ErrorContains(t, files.update([]string{"new.txt"}), "new.txt:1")
	require.NoFileExists(t, files.results)
}

func TestUpdate_SummaryOnEveryPage(t *testing.T) {
	const begin = "<!-- summary Mutex.Do Locks.Do\n=4$ ops/s four goroutines\n=1$ p99-sec one goroutine\n-->\n"
	newPage(t, begin+"stale\n<!-- end -->\n")
	require.NoError(t, os.WriteFile("other.md", []byte(begin+"<!-- end -->\n"), 0o600))
	require.NoError(t, os.WriteFile("new.txt", []byte(
		prefix+"1/lib=upstream 1 2000000 p99-ns\n"+prefix+"1/lib=Locks.Do 1 1000000 p99-ns\n"+
			prefix+"1/lib=Mutex.Do 1 4000000 p99-ns\n"+
			prefix+"4/lib=upstream 1 30 ops/s\n"+prefix+"4/lib=Locks.Do 1 90 ops/s\n"+prefix+"4/lib=Mutex.Do 1 60 ops/s\n"), 0o600))
	both := publication{results: "page.txt", chart: "page.svg", pages: []string{"page.md", "other.md"}}
	require.NoError(t, both.update([]string{"new.txt"}))
	for _, page := range both.pages {
		text, err := os.ReadFile(page)
		require.NoError(t, err)
		require.Equal(t, begin+"\n| | upstream's `Mutex` | `Mutex.Do` | `Locks.Do` |\n|---|---:|---:|---:|\n"+
			"| four goroutines | 30 | 60 (2×) | 90 (3×) |\n| one goroutine | 2 ms | 4 ms (2×) | 1 ms (0.5×) |\n\n<!-- end -->\n", string(text))
	}
}

func TestUpdate_RejectsInvalidSummary(t *testing.T) {
	for row, want := range map[string]string{
		"FreeLock ops/s ambiguous": "page.md: FreeLock matches 2 workloads",
		"HandOver ops/s missing":   "page.md: HandOver matches 0 workloads",
		"=1$ ops/s":                "needs a pattern, a unit and a label",
		"( ops/s unbalanced":       "missing closing )",
	} {
		newPage(t, "<!-- summary Locks.Do\n"+row+"\n-->\n<!-- end -->\n")
		results := prefix + "1/lib=upstream 1 10 ops/s\n" + prefix + "4/lib=upstream 1 30 ops/s\n"
		require.NoError(t, os.WriteFile("new.txt", []byte(results), 0o600))
		require.ErrorContains(t, files.update([]string{"new.txt"}), want)
		require.NoFileExists(t, files.results)
	}
}

func TestUpdate_SummaryOfWholePackagesNamesNoMutex(t *testing.T) {
	newPage(t, "<!-- summary here\ncounter ops/s a counter\n-->\n<!-- end -->\n")
	page := publish(t, prefix+"1/lib=upstream 1 10 ops/s\n"+
		"BenchmarkTransactions/work=counter/lib=upstream 1 10 ops/s\n"+
		"BenchmarkTransactions/work=counter/lib=here 1 30 ops/s\n")
	require.Contains(t, page, "| | upstream | this package |\n|---|---:|---:|\n| a counter | 10 | 30 (3×) |\n")
}
