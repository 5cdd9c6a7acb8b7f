//go:build check

package main

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency/concurrencytest"
)

// The number of shards is a constant, so the test runs itself in a build that has another.
func TestShards_AThousandShards(t *testing.T) {
	if shards != 1000 {
		rerunWithAThousandShards(t)
		return
	}

	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		f := &fleet{t: t, etcd: etcd}
		for range 4 {
			f.add()
		}
		time.Sleep(5 * time.Second)
		f.requireLoads(250, 250, 250, 250)
		require.Zero(t, f.messages.Load())

		f.starts.Store(0)
		f.networks[0].Stall(time.Hour)
		time.Sleep(13 * time.Second)
		f.requireLoads(0, 333, 333, 334)
		require.Less(t, f.starts.Load(), int64(350), "250 shards have to move")
	})
}

func rerunWithAThousandShards(t *testing.T) {
	path, err := filepath.Abs("assign.go")
	require.NoError(t, err)
	source, err := os.ReadFile(path)
	require.NoError(t, err)
	before, after, found := strings.Cut(string(source), fmt.Sprintln("const shards =", shards))
	require.True(t, found, "assign.go doesn't declare the number of shards")

	dir := t.TempDir()
	changed, overlay := filepath.Join(dir, "assign.go"), filepath.Join(dir, "overlay.json")
	require.NoError(t, os.WriteFile(changed, []byte(before+"const shards = 1000\n"+after), 0o600))
	list, err := json.Marshal(map[string]map[string]string{"Replace": {path: changed}})
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(overlay, list, 0o600))

	// If the overlay had no effect, each build would start another.
	require.Empty(t, os.Getenv("SHARDS_RERUN"), "the overlay was not applied")
	t.Setenv("SHARDS_RERUN", "1")
	out, err := exec.CommandContext(t.Context(), "go", "test", "-vet=off", "-ldflags=-s -w", "-tags=check", "-overlay", overlay,
		"-v", "-run", t.Name()).CombinedOutput()
	require.NoError(t, err, "%s", out)
	require.Contains(t, string(out), "--- PASS: "+t.Name())
}
