//go:build check

package proxies

import (
	"bytes"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency/internal/etcdtest"
)

// proxy is a program for which the page has a block.
type proxy struct {
	name         string            // of the program, and of the block's language
	args         []string          // to run it in the foreground, in a folder that has the block as etcd.conf
	files        map[string]string // what else that folder needs
	checksHealth bool
}

var proxies = []proxy{
	{
		name:         "haproxy",
		args:         []string{"-db", "-f", "etcd.conf"},
		checksHealth: true,
	},
	{
		name:  "nginx",
		args:  []string{"-p", ".", "-c", "nginx.conf"},
		files: map[string]string{"nginx.conf": nginxMain},
	},
}

// nginxMain stands in for the system's nginx.conf. It keeps nginx in one process, and out of root's folders.
const nginxMain = `
daemon off;
master_process off;
pid nginx.pid;
error_log stderr;
events {}
http {
	access_log off;
	client_body_temp_path temp;
	fastcgi_temp_path temp;
	proxy_temp_path temp;
	scgi_temp_path temp;
	uwsgi_temp_path temp;
	include etcd.conf;
}
`

// start runs the proxy with a block until the test ends, and returns when it listens at address.
func (p proxy) start(t *testing.T, block, address string) {
	t.Helper()
	dir := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(dir, "etcd.conf"), []byte(block), 0o600))
	for name, text := range p.files {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
	}

	program, err := exec.LookPath(p.name)
	if err != nil {
		program = filepath.Join("/usr/sbin", p.name) // on Debian, only root has that folder on PATH
	}
	var output bytes.Buffer
	cmd := exec.CommandContext(t.Context(), program, p.args...)
	cmd.Dir, cmd.Stdout, cmd.Stderr = dir, &output, &output
	etcdtest.DieWithParent(cmd)
	require.NoError(t, cmd.Start(), "is %s installed?", p.name)

	process := etcdtest.Go(cmd.Wait)
	t.Cleanup(func() {
		<-process.Done()
		if t.Failed() {
			t.Logf("%s wrote:\n%s", p.name, &output)
		}
	})

	etcdtest.Eventually(t, func() bool {
		require.True(t, process.Running(), "%s has ended", p.name)
		conn, err := net.Dial("tcp", address)
		if err == nil {
			conn.Close()
		}
		return err == nil
	}, "%s listens", p.name)
}
