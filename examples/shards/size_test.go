//go:build check

package main

import (
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency/concurrencytest"
	"example.com/etcd/concurrency/examples/internal/edited"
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
	// If the overlay had no effect, each build would start another.
	require.Empty(t, os.Getenv("SHARDS_RERUN"), "the overlay was not applied")
	t.Setenv("SHARDS_RERUN", "1")

	out, err := edited.Test(t, t.Name(), "assign.go", map[string]string{fmt.Sprintln("const shards =", shards): "const shards = 1000\n"})
	require.NoError(t, err, "%s", out)
	require.Contains(t, out, "--- PASS: "+t.Name())
}
