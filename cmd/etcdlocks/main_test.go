package main

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/goleak"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
)

// asCommand is a variable with which the test binary acts as etcdlocks.
const asCommand = "ETCDLOCKS_TEST_AS_COMMAND"

func TestMain(m *testing.M) {
	if os.Getenv(asCommand) != "" {
		main()
		return
	}

	etcdtest.UnsetEtcdctlVariables()
	goleak.VerifyTestMain(m, etcdtest.IgnoreServer()...)
}

func TestExportedVariablesDoNotReachTests(t *testing.T) {
	cmd := exec.Command(os.Args[0], "-test.v", "-test.run=^TestOptions_AsForEtcdctl$")
	cmd.Env = append(os.Environ(), "ETCDCTL_COMMAND_TIMEOUT=no")
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s", out)
	require.Contains(t, string(out), "--- PASS")
}

// cluster starts an etcd for run to find.
func cluster(t *testing.T) *clientv3.Client {
	c := etcdtest.New(t)
	t.Setenv("ETCDCTL_ENDPOINTS", strings.Join(c.Endpoints(), ","))
	return c.Client(t)
}

func openSession(t *testing.T, client *clientv3.Client, opts ...concurrency.SessionOption) *concurrency.Session {
	s, err := concurrency.NewSession(client, opts...)
	require.NoError(t, err)
	t.Cleanup(func() { s.Close() })
	return s
}

// output is what run printed. It may be read while run goes on.
type output struct {
	mu   sync.Mutex // guards text
	text bytes.Buffer
}

func (o *output) Write(p []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.text.Write(p)
}

func (o *output) String() string {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.text.String()
}

// rows are the lines of the output, with one space between the cells.
func rows(text string) []string {
	return strings.Split(strings.TrimSpace(regexp.MustCompile(` {2,}`).ReplaceAllString(text, " ")), "\n")
}

// mustRun runs the command and returns its output.
func mustRun(t *testing.T, args ...string) string {
	t.Helper()
	out := &output{}
	require.NoError(t, run(t.Context(), out, args))
	return out.String()
}

// hold locks a Mutex.
func hold(t *testing.T, s *concurrency.Session, name string) *concurrency.Mutex {
	t.Helper()
	m := concurrency.NewMutex(s, name)
	require.NoError(t, m.Lock(t.Context()))
	return m
}

// putKeys creates keys on the session's lease at one revision, and returns that token. LEASE in a key
// is replaced with the ID.
func putKeys(t *testing.T, s *concurrency.Session, keys ...string) (token string) {
	t.Helper()
	var puts []clientv3.Op
	for _, key := range keys {
		key = strings.ReplaceAll(key, "LEASE", leaseID(s.Lease()))
		puts = append(puts, clientv3.OpPut(key, "host", clientv3.WithLease(s.Lease())))
	}
	resp, err := s.Client().Txn(t.Context()).Then(puts...).Commit()
	require.NoError(t, err)
	return fmt.Sprint(resp.Header.Revision)
}
