//go:build check

package docs

import (
	"bytes"
	"os/exec"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency/internal/etcdtest"
)

// A process runs until the test ends, at the latest.
type process struct {
	cmd    *exec.Cmd
	exited *etcdtest.Call
	output bytes.Buffer // may be read after the exit
}

func startProcess(t *testing.T, path string, args ...string) *process {
	p := &process{cmd: exec.CommandContext(t.Context(), path, args...)}
	p.cmd.Stdout, p.cmd.Stderr = &p.output, &p.output
	require.NoError(t, p.cmd.Start())
	p.exited = etcdtest.Go(p.cmd.Wait)
	return p
}

// terminate sends SIGTERM and waits for the exit.
func (p *process) terminate(t *testing.T) error {
	require.NoError(t, p.cmd.Process.Signal(syscall.SIGTERM))
	return p.exited.Wait(t)
}

// requireSuccess waits for the exit.
func (p *process) requireSuccess(t *testing.T) {
	t.Helper()
	err := p.exited.Wait(t)
	require.NoError(t, err, p.output.String())
}

func expireLeases(t *testing.T, server *etcdtest.Cluster) {
	client := server.Client(t)
	resp, err := client.Leases(t.Context())
	require.NoError(t, err)
	for _, lease := range resp.Leases {
		_, _ = client.Revoke(t.Context(), lease.ID) // it may have expired meanwhile
	}
	requireNoLeases(t, server)
}

func requireNoLeases(t *testing.T, server *etcdtest.Cluster) {
	t.Helper()
	resp, err := server.Client(t).Leases(t.Context())
	require.NoError(t, err)
	require.Empty(t, resp.Leases)
}
