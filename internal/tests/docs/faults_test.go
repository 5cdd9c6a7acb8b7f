//go:build check

package docs

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/server/v3/embed"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/tests/docs/writes"
)

// TestExamples_FaultyWrites runs the examples that write with a write that is refused, and with one that times out and
// arrives after the example has lost its locks.
func TestExamples_FaultyWrites(t *testing.T) {
	startExample := newVariant(t).build(t)
	start := func(t *testing.T, example string, faults *writes.Faults) (*etcdtest.Cluster, *process) {
		server := etcdtest.New(t, etcdtest.Config(func(_ int, cfg *embed.Config) {
			cfg.GRPCAdditionalServerOptions = append(cfg.GRPCAdditionalServerOptions, faults.ServerOption())
		}))
		return server, startExample(t, example, server.Endpoint(0))
	}
	for _, e := range []struct {
		name, prefix string
		locked       bool
	}{
		{"ExampleWithGuard", "invoices", true},
		{"ExampleLocks_Do", "payments/", true},
		{"ExampleMutex_Do", "report", true},
		{"ExampleRWMutex", "config", true},
		{"ExampleLeaderStatus", "settings/", true},
		{"ExampleNewSTM", "accounts/bob", false},
		{"ExampleNewSTM_json", "users/", false},
		{"ExampleSTM_retry", "config/", false},
	} {
		t.Run(e.name+"/refused", func(t *testing.T) {
			faults := writes.Below(e.prefix)
			faults.Refuse()
			_, p := start(t, e.name, faults)
			require.Error(t, p.exited.Wait(t))
			require.Contains(t, p.output.String(), "permission denied")
		})
		t.Run(e.name+"/late", func(t *testing.T) {
			faults := writes.Below(e.prefix)
			faults.DelayNext(0)
			server, p := start(t, e.name, faults)
			require.Error(t, p.exited.Wait(t))
			require.Contains(t, p.output.String(), "request timed out")
			if e.locked {
				expireLeases(t, server)
				require.False(t, faults.Deliver(t), "the write of a former holder was applied")
			}
		})
	}
	// An example that carried on after these errors would let its workers pass too early, or wait forever.
	for _, e := range []struct{ name, prefix string }{
		{"ExampleBarrier", "barriers/"},
		{"ExampleDoubleBarrier", "barriers/phase/ready"},
		{"ExampleLeadersOf", "leaders/"},
	} {
		t.Run(e.name+"/refused", func(t *testing.T) {
			faults := writes.Below(e.prefix)
			faults.Refuse()
			_, p := start(t, e.name, faults)
			require.Error(t, p.exited.Wait(t))
			require.Contains(t, p.output.String(), "permission denied")
		})
	}
	t.Run("ExampleLocks_shards/refused", func(t *testing.T) {
		faults := writes.Below("shards/")
		faults.Refuse()
		_, p := start(t, "ExampleLocks_shards", faults)
		etcdtest.Eventually(t, func() bool { return faults.Count() > 12 }, "the six workers to try again")
		require.Error(t, p.terminate(t))
		require.Contains(t, p.output.String(), concurrency.ErrNotAcquired.Error()) // the client logs the cause itself
	})
	t.Run("ExampleRunLeader/refused", func(t *testing.T) {
		faults := writes.Below("cleaner/")
		faults.Refuse()
		_, p := start(t, "ExampleRunLeader", faults)
		etcdtest.Eventually(t, func() bool { return faults.Count() > 1 }, "the next term")
		require.Error(t, p.terminate(t))
		require.Contains(t, p.output.String(), "cleaner: etcdserver: permission denied")
	})
	t.Run("ExampleRunLeader/late", func(t *testing.T) {
		faults := writes.Below("cleaner/")
		faults.DelayNext(0)
		_, p := start(t, "ExampleRunLeader", faults)
		p.requireSuccess(t)
		require.Regexp(t, "cleaner: .*request timed out", p.output.String())
		require.False(t, faults.Deliver(t), "the write of a former term was applied")
	})
	t.Run("ExampleRunLeader/SIGTERM", func(t *testing.T) {
		faults := writes.Below("cleaner/")
		faults.DelayNext(time.Hour)
		server, p := start(t, "ExampleRunLeader", faults)
		etcdtest.Eventually(t, func() bool { return faults.Count() > 0 }, "the write")
		require.Error(t, p.terminate(t), "the example has printed its usual output, although its write has failed")
		requireNoLeases(t, server)
		require.False(t, faults.Deliver(t))
	})
}

func TestElectionProgram_ResignsOnSIGTERM(t *testing.T) {
	page, err := os.ReadFile(filepath.Join(root, "docs", "elections.md"))
	require.NoError(t, err)
	server := etcdtest.New(t)
	text := strings.NewReplacer(address, server.Endpoint(0), "stop() //", "//").
		Replace(string(goBlock.FindSubmatch(page)[1]))
	dir := newModule(t, "main.go", text)
	run(t, dir, "go", "build", "-mod=mod", "-ldflags=-s -w", "-o", "try.exe", ".")
	p := startProcess(t, filepath.Join(dir, "try.exe"))
	etcdtest.WaitKeys(t, server.Client(t), "leaders/", 1)
	require.NoError(t, p.terminate(t))
	requireNoLeases(t, server)
}

// The key of a crashed leader names the address of the replica that has replaced it.
func TestExampleLeaderStatus_ForwardsOnce(t *testing.T) {
	const example = "ExampleLeaderStatus"
	examples := newVariant(t)
	examples.replace(t, example, `err = concurrency.RunLeader(`, `client.Put(ctx, "leaders/settings/1", address); err = concurrency.RunLeader(`)
	examples.replace(t, example, `defer stop()
		for`, `defer stop(); for status.Leader().Vacant() { <-time.After(time.Millisecond) }; for`)
	examples.replace(t, example, `r.Header.Set(`, `fmt.Println("forwarding"); r.Header.Set(`)
	examples.replace(t, example, `resp.StatusCode != http.StatusServiceUnavailable`, `true`)
	examples.expect(t, example, "forwarding\n503 Service Unavailable\n")
	examples.build(t)(t, example, etcdtest.New(t).Endpoint(0)).requireSuccess(t)
}

func TestServices_RevokeTheirLeasesOnSIGTERM(t *testing.T) {
	dir := t.TempDir()
	run(t, filepath.Join(root, "examples"), "go", "build", "-ldflags=-s -w", "-o", dir, "./...")
	services, err := os.ReadDir(dir)
	require.NoError(t, err)
	require.NotEmpty(t, services)
	for _, service := range services {
		if service.Name() == "bank" {
			continue // it needs PostgreSQL, so make fencing checks its shutdown
		}
		t.Run(service.Name(), func(t *testing.T) {
			server, listen := etcdtest.New(t), freeAddress(t)
			p := startProcess(t, filepath.Join(dir, service.Name()), "-endpoints", server.Endpoint(0), "-listen", listen)
			await(t, "GET", "http://"+listen+"/ready", "")
			etcdtest.WaitLeases(t, server.Client(t), 1)
			require.NoError(t, p.terminate(t))
			requireNoLeases(t, server)
		})
	}
}
