package sim

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"example.com/etcd/concurrency/internal/tests/robustness/player"
	"example.com/etcd/concurrency/internal/tests/robustness/workload"
)

func TestPostmortem(t *testing.T) {
	crashed := postmortem(7, player.Result{Output: "noise\npanic: why\nstacks\n", Exit: "exit status 2"})
	assert.Equal(t, []workload.Found{
		{Seed: 7, Property: "crash", Text: "exit status 2: panic: why", History: "panic: why\nstacks\n"},
	}, crashed.Violations)

	stuck := postmortem(7, player.Result{Output: "noise\nSIGQUIT: quit\nstacks\n", Stuck: "it spins"})
	assert.Equal(t, []workload.Found{
		{Seed: 7, Property: "standstill", Text: "it spins", History: "SIGQUIT: quit\nstacks\n"},
	}, stuck.Violations)
}

func TestCompareRuns(t *testing.T) {
	clean := &workload.Report{Checksum: 1}
	violated := &workload.Report{Checksum: 1, Violations: []workload.Found{{Property: "overlap"}}}
	crashed := postmortem(7, player.Result{})

	assert.NoError(t, compareRuns(clean, clean))
	assert.NoError(t, compareRuns(violated, violated))
	assert.ErrorContains(t, compareRuns(clean, &workload.Report{Checksum: 2}), "the checksums are")
	assert.ErrorContains(t, compareRuns(clean, violated), "the violations differ")
	assert.ErrorContains(t, compareRuns(crashed, crashed), "without a checksum")
}
