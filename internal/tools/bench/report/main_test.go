package main

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"
)

const prefix = "BenchmarkFreeLock/cluster=single/rtt=0s/goroutines="

// publish updates page.md with the results and returns its text.
func publish(t *testing.T, results string) string {
	require.NoError(t, os.WriteFile("new.txt", []byte(results), 0o600))
	require.NoError(t, update("page.md", []string{"new.txt"}))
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
	require.ErrorContains(t, update("page.md", []string{"new.txt"}), "new.txt:1")
	require.NoFileExists(t, "page.txt")
}
