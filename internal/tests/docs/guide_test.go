//go:build check

package docs

import (
	"bytes"
	"go/format"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency/internal/etcdtest"
)

var guide = filepath.Join(root, "docs", "guide.md")

// TestGuide pastes the blocks of the guide into a new module, as the page says, and runs the service and its test.
func TestGuide(t *testing.T) {
	service, test := guideFiles(t)
	server := etcdtest.New(t)
	dir := newModule(t, "main.go", service)
	require.NoError(t, os.WriteFile(filepath.Join(dir, "main_test.go"), []byte(test), 0o600))
	faulty, err := os.ReadFile("testdata/ship_test.go")
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(filepath.Join(dir, "ship_test.go"), faulty, 0o600))
	run(t, dir, "go", "mod", "edit", "-module", module+"/try") // so that ship_test.go may import internal packages
	run(t, dir, "go", "vet", "-mod=mod", ".")

	t.Run("the service ships an order once, reports as the leader, and revokes its leases when it stops", func(t *testing.T) {
		run(t, dir, "go", "build", "-ldflags=-s -w", "-o", "service.exe", ".")
		listen := freeAddress(t)
		stderr, err := os.Create(filepath.Join(t.TempDir(), "stderr"))
		require.NoError(t, err)
		defer stderr.Close()
		logs := func() string {
			text, _ := os.ReadFile(stderr.Name())
			return string(text)
		}
		cmd := exec.CommandContext(t.Context(), filepath.Join(dir, "service.exe"), "-endpoints", server.Endpoint(0), "-listen", listen)
		cmd.Stderr = stderr
		require.NoError(t, cmd.Start())
		exited := etcdtest.Go(cmd.Wait)

		await(t, http.MethodGet, "http://"+listen+"/ready", "")
		for range 2 {
			await(t, http.MethodPost, "http://"+listen+"/ship?order=42", "shipped\n")
		}
		await(t, http.MethodGet, "http://"+listen+"/metrics", `lock_acquired_total{name="locks/orders"}`)
		await(t, http.MethodGet, "http://"+listen+"/metrics", `election_leading{name="leaders/reporter"} 1`)
		await(t, http.MethodGet, "http://"+listen+"/live", "")
		require.Eventually(t, func() bool { return strings.Contains(logs(), "report shipped=") }, time.Minute, 10*time.Millisecond)
		require.NoError(t, cmd.Process.Signal(syscall.SIGTERM))
		require.NoError(t, exited.Wait(t))
		require.Equal(t, 1, strings.Count(logs(), "shipping order=42"), logs())
		leases, err := server.Client(t).Leases(t.Context())
		require.NoError(t, err)
		require.Empty(t, leases.Leases)
	})

	t.Run("its shutdown waits for the slowest request, and fits into the grace period", func(t *testing.T) {
		seconds := func(before, after string) int {
			match := regexp.MustCompile(regexp.QuoteMeta(before) + `(\d+)\*time\.Second` + regexp.QuoteMeta(after)).FindStringSubmatch(service)
			require.NotNil(t, match, before)
			n, err := strconv.Atoi(match[1])
			require.NoError(t, err)
			return n
		}
		wait, work := seconds("MaxWait(", ")"), seconds("ctx, cancel := context.WithTimeout(ctx, ", ")")
		drain := seconds("within(", ", server.Shutdown)")
		require.Greater(t, drain, wait+work)

		const resignation, gracePeriod = 5, 40
		require.Contains(t, readFile(t, "docs/sessions.md"), "so give it "+strconv.Itoa(gracePeriod)+" s")
		require.Less(t, resignation+drain+seconds("within(", ", locks.Close)"), gracePeriod)
	})

	t.Run("its test passes, and so do ours", func(t *testing.T) {
		out := run(t, dir, "go", "test", "-vet=off", "-ldflags=-s -w", "-v", ".")
		for _, test := range []string{"TestLostLock", "TestFaultyWrites", "TestAThousandOrders", "TestPausedHolder"} {
			require.Contains(t, out, "--- PASS: "+test)
		}
	})

	t.Run("its test fails if the work ignores the context of the lock", func(t *testing.T) {
		careless := strings.Replace(service, "s.ship(ctx,", "s.ship(r.Context(),", 1)
		require.NoError(t, os.WriteFile(filepath.Join(dir, "main.go"), []byte(careless), 0o600))
		cmd := exec.CommandContext(t.Context(), "go", "test", "-vet=off", "-ldflags=-s -w", "-run=TestLostLock", ".")
		cmd.Dir = dir
		out, err := cmd.CombinedOutput()
		require.Error(t, err)
		require.Contains(t, string(out), "two replicas ship at once")
	})
}

// guideFiles returns main.go and main_test.go.
func guideFiles(t *testing.T) (service, test string) {
	page, err := os.ReadFile(guide)
	require.NoError(t, err)
	var blocks []string
	for _, match := range goBlock.FindAllSubmatch(page, -1) {
		blocks = append(blocks, string(match[1]))
	}
	require.Len(t, blocks, bytes.Count(page, []byte("```go\n")))
	last := len(blocks) - 1
	service, test = strings.Join(blocks[:last], "\n"), blocks[last]
	for _, text := range []string{service, test} {
		formatted, err := format.Source([]byte(text))
		require.NoError(t, err)
		require.Equal(t, string(formatted), text)
	}
	return service, test
}

func freeAddress(t *testing.T) string {
	listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(t, err)
	require.NoError(t, listener.Close())
	return listener.Addr().String()
}

// await repeats a request until it succeeds with a body that contains want.
func await(t *testing.T, method, url, want string) {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), method, url, nil)
	require.NoError(t, err)
	req.Close = true
	require.Eventually(t, func() bool {
		resp, err := http.DefaultClient.Do(req)
		if err != nil {
			return false
		}
		defer resp.Body.Close()
		body, err := io.ReadAll(resp.Body)
		return err == nil && resp.StatusCode == http.StatusOK && strings.Contains(string(body), want)
	}, time.Minute, 10*time.Millisecond, "%s %s", method, url)
}
