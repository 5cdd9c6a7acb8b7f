package recovery_test

import (
	"flag"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/testsize"
	"example.com/etcd/concurrency/internal/tests/library"
)

var (
	all          = flag.Bool("all", false, "play every row, and not only the selection")
	processes    = flag.Int("processes", 4, "how many share the calls")
	withUpstream = flag.Bool("upstream", false, "play upstream too, and log its figures")
)

// With the short deadline, calls give up in a backlog. With the long one, their requests are hedged.
var deadlines = []time.Duration{time.Second, 30 * time.Second}

// selection has at least one row for each workload.
var selection = []string{
	"FreeMutexes/Slow/1s", "FreeMutexes/Burst/30s", "FreeLocks/Outage/1s", "Unshared/Slow/30s",
	"BusyMutex/Slow/1s", "BusyLocks/Burst/1s", "Readers/Burst/1s", "Permits/Restart/30s", "LocalMutex/Slow/1s",
	"Sessions/Outage/30s", "BoundSessions/Burst/1s", "Traced/Burst/30s", "ExtraSessions/Burst/30s",
	"SeenLocks/Burst/1s", "SeenBusyLocks/Burst/1s", "SeenRush/Slow/1s", "SeenStandbys/Restart/1s",
	"Standbys/Restart/1s", "Candidates/Outage/1s", "Retry/Restart/1s", "Barriers/Restart/1s",
}

func TestMain(m *testing.M) {
	etcdtest.Economize()
	m.Run()
}

// A row is one combination to play.
type row struct {
	workload    workload
	disturbance disturbance
	deadline    time.Duration // of each call
}

func (r row) String() string {
	return fmt.Sprintf("%s/%s/%v", r.workload.name, r.disturbance.name, r.deadline)
}

func allRows() (rows []row) {
	for _, w := range workloads {
		for _, d := range disturbances {
			for _, deadline := range deadlines {
				rows = append(rows, row{w, d, deadline})
			}
		}
	}
	return rows
}

func TestRecovery(t *testing.T) {
	testsize.Large(t)
	rows := allRows()
	if !*all {
		rows = slices.DeleteFunc(rows, func(r row) bool { return !slices.Contains(selection, r.String()) })
		require.Len(t, rows, len(selection))
	}

	for _, r := range rows {
		t.Run(r.String(), func(t *testing.T) {
			t.Parallel()
			if *withUpstream && r.workload.upstream != nil {
				t.Log(r, "upstream:", play(t, r, library.Upstream, r.workload.upstream))
			}

			got := play(t, r, library.Here, r.workload.here)
			t.Log(r, "here:", got)
			require.LessOrEqual(t, got.before.failed(), got.before.calls/20, "calls fail without a disturbance")
			require.True(t, got.recovered)
			require.Equal(t, got.keysBefore, got.keysAfter, "all waits are back, and no call has left a key")
		})
	}
}
