package sim

import (
	"encoding/json"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency/internal/etcdtest/testsize"
	"example.com/etcd/concurrency/internal/tests/library"
	"example.com/etcd/concurrency/internal/tests/robustness/player"
)

// TestWorld plays the world that Command asks for, or a short one. The player is a test because a bubble needs one.
func TestWorld(t *testing.T) {
	if player.HasJob() {
		playAssignment(t)
		os.Exit(0) // the members of a cluster leave goroutines behind
	}

	testsize.Large(t)
	r := Play(t, 1, Options{Library: library.Here, World: "any", Length: time.Minute, Plain: true}, "")
	assert.NotEmpty(t, r.Operations)
	assert.NotEmpty(t, r.Faults)
	assert.Greater(t, r.Lasted, time.Minute)
	assert.Empty(t, r.Violations)
}

func playAssignment(t *testing.T) {
	input, err := os.ReadFile(player.InputFile)
	require.NoError(t, err)
	var a assignment
	require.NoError(t, json.Unmarshal(input, &a))

	report := Play(t, a.Seed, Options{Library: libraryOf(a.Upstream), World: a.World, Plain: a.Plain}, player.EvidenceFolder)
	if t.Failed() && len(report.Violations) == 0 {
		t.FailNow() // a clean report would hide the failure
	}
	require.NoError(t, report.Send(os.Stdout))
}
