// Package released checks that the package still fits what was written for its released versions, which
// releases.json lists: programs, and processes that share locks with it.
package released

import (
	"bytes"
	"encoding/json"
	"errors"
	"flag"
	"io"
	"net/rpc"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/goleak"

	"example.com/etcd/concurrency/internal/etcdtest"
)

func TestMain(m *testing.M) {
	flag.Parse()
	if err := flag.Set("test.parallel", "100"); err != nil { // most tests wait for a lock
		panic(err)
	}
	goleak.VerifyTestMain(m, etcdtest.IgnoreServer()...)
}

// peerDir is the folder of the command peer, in the repository.
const peerDir = "internal/tests/released/peer"

// release is an entry of releases.json.
type release struct {
	Version  string   // a commit or a tag
	About    string   // what was released
	Peer     []string // the files of the command peer that the version can be built with
	Accepted []struct{ Difference, Because string }

	root string // of the working tree
	dir  string // with the files of the version
}

func TestReleased(t *testing.T) {
	root, err := filepath.Abs("../../..")
	require.NoError(t, err)
	list, err := os.ReadFile("releases.json")
	require.NoError(t, err)
	var releases []release
	require.NoError(t, json.Unmarshal(list, &releases))
	require.NotEmpty(t, releases)
	server := etcdtest.New(t)
	build := filepath.Join(root, ".build/released") // kept, so that the released versions are compiled once
	require.NoError(t, os.MkdirAll(build, 0o700))
	current := startPeer(t, root, filepath.Join(build, "peer.exe"), server)
	t.Run("current", func(t *testing.T) { t.Parallel(); current.waitForNewKinds(t) })
	for _, r := range releases {
		r.root, r.dir = root, filepath.Join(build, r.Version)
		t.Run(r.Version, func(t *testing.T) {
			t.Parallel()
			r.checkOut(t)
			t.Run("API", func(t *testing.T) { t.Parallel(); r.compareAPI(t) })
			t.Run("examples", func(t *testing.T) { t.Parallel(); r.vetExamples(t) })
			t.Run("locks", func(t *testing.T) {
				t.Parallel()
				released := startPeer(t, r.dir, filepath.Join(r.dir, "peer.exe"), server)
				released.waitForNewKinds(t)
				shareLocks(t, current, released)
			})
		})
	}
}

// command runs a command in the folder and returns its output.
func command(t *testing.T, dir, name string, args ...string) string {
	t.Helper()
	var out, problems bytes.Buffer
	cmd := exec.CommandContext(t.Context(), name, args...)
	cmd.Dir, cmd.Stdout, cmd.Stderr = dir, &out, &problems
	require.NoError(t, cmd.Run(), "%v\n%s%s", cmd, &out, &problems)
	return out.String()
}

// checkOut writes the files of the version to its folder, with the present go.mod, so that no other modules are
// needed.
func (r *release) checkOut(t *testing.T) {
	err := exec.CommandContext(t.Context(), "git", "-C", r.root, "cat-file", "-e", r.Version+"^{commit}").Run()
	require.NoError(t, err, "this clone does not have the released version %s. "+
		"If it is a shallow one, run: git fetch --unshallow --tags", r.Version)
	require.NoError(t, os.RemoveAll(filepath.Join(r.dir, peerDir)))
	require.NoError(t, os.MkdirAll(filepath.Join(r.dir, peerDir), 0o700))
	archive := filepath.Join(r.dir, "released.tar")
	command(t, r.root, "git", "archive", "-o", archive, r.Version, "--", ":(glob)*.go", ":(glob)internal/*/*.go")
	command(t, r.dir, "tar", "-xf", archive)
	copied := []string{"go.mod", "go.sum"}
	for _, file := range r.Peer {
		copied = append(copied, filepath.Join(peerDir, file))
	}
	for _, file := range copied {
		data, err := os.ReadFile(filepath.Join(r.root, file))
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(filepath.Join(r.dir, file), data, 0o600))
	}
}

// compareAPI fails if the exported API has other incompatible changes than those that are accepted.
func (r *release) compareAPI(t *testing.T) {
	// With -n, the go command builds the tool and prints its path.
	apidiff := strings.TrimSpace(command(t, r.root, "go", "tool", "-n", "-modfile=tools.mod", "apidiff"))
	command(t, r.dir, apidiff, "-w", "released.api", ".")
	out := command(t, r.root, apidiff, "-incompatible", filepath.Join(r.dir, "released.api"), ".")
	var found, accepted []string
	for line := range strings.Lines(out) {
		found = append(found, strings.TrimSpace(strings.TrimPrefix(line, "- ")))
	}
	for _, a := range r.Accepted {
		require.NotEmpty(t, a.Because, "no reason for accepting %q", a.Difference)
		accepted = append(accepted, a.Difference)
	}
	require.ElementsMatch(t, accepted, found)
}

// vetExamples compiles the released examples against the present package.
func (r *release) vetExamples(t *testing.T) {
	replace := map[string]string{}
	tests, err := filepath.Glob(filepath.Join(r.root, "*_test.go"))
	require.NoError(t, err)
	for _, test := range tests {
		replace[test] = "" // which removes it
	}
	examples, err := filepath.Glob(filepath.Join(r.dir, "example*_test.go"))
	require.NoError(t, err)
	require.NotEmpty(t, examples)
	for _, example := range examples {
		replace[filepath.Join(r.root, filepath.Base(example))] = example
	}
	overlay, err := json.Marshal(map[string]any{"Replace": replace})
	require.NoError(t, err)
	file := filepath.Join(r.dir, "overlay.json")
	require.NoError(t, os.WriteFile(file, overlay, 0o600))
	command(t, r.root, "go", "vet", "-overlay", file, ".")
}

const (
	// short is how long a lock is requested that can't be acquired. Acquiring a free one takes much less.
	short = 100 * time.Millisecond
	// long is how long a lock is requested that will be released.
	long = 30 * time.Second
)

// peer is a running command peer.
type peer struct {
	*rpc.Client
	kinds   []string
	outside *clientv3.Client // of the test
}

// startPeer builds the command peer of the version in the folder, and runs it until the end of the test.
func startPeer(t *testing.T, dir, binary string, server *etcdtest.Cluster) *peer {
	t.Helper()
	command(t, dir, "go", "build", "-buildvcs=false", "-ldflags=-w", "-o", binary, "./"+peerDir)
	cmd := exec.Command(binary, server.Endpoints()...)
	cmd.Stderr = os.Stderr
	in, err := cmd.StdinPipe()
	require.NoError(t, err)
	out, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	p := &peer{outside: server.Client(t), Client: rpc.NewClient(struct {
		io.Reader
		io.WriteCloser
	}{out, in})}
	t.Cleanup(func() {
		require.NoError(t, errors.Join(p.Close(), cmd.Wait()))
	})
	require.NoError(t, p.Call("Peer.Kinds", struct{}{}, &p.kinds))
	return p
}

// request has the fields of the peer's Request.
type request struct {
	Kind, Name string
	Wait       time.Duration
}

func (p *peer) acquire(kind, name string) error {
	return p.Call("Peer.Acquire", request{kind, name, long}, nil)
}

// isBlocked checks that a lock can't be acquired.
func (p *peer) isBlocked(t *testing.T, kind, name string) {
	t.Helper()
	require.ErrorContains(t, p.Call("Peer.Acquire", request{kind, name, short}, nil), "deadline exceeded")
}

func (p *peer) release(name string) error { return p.Call("Peer.Release", name, nil) }

// exclude reports whether a lock of one kind excludes one of the other.
func exclude(kind, other string) bool {
	return kind != other || kind != "RWMutex, reading" && kind != "Semaphore"
}

// shareLocks acquires the same locks with both versions, in turns.
func shareLocks(t *testing.T, current, released *peer) {
	for _, kind := range released.kinds {
		for _, other := range current.kinds {
			t.Run(kind+" and "+other, func(t *testing.T) {
				t.Parallel()
				name := t.Name()
				switch {
				case kind == "DoubleBarrier" && other == kind:
					enterTogether(t, name, current, released)
				case kind == "DoubleBarrier" || other == "DoubleBarrier":
				case exclude(kind, other):
					handOver(t, name, current, other, released, kind)
					handOver(t, name, released, kind, current, other)
				default:
					require.NoError(t, current.acquire(other, name))
					require.NoError(t, released.acquire(kind, name))
					require.NoError(t, errors.Join(current.release(name), released.release(name)))
				}
			})
		}
	}
}

// handOver checks that the second waits until the first has released the lock.
func handOver(t *testing.T, name string, first *peer, kind string, second *peer, other string) {
	t.Helper()
	require.NoError(t, first.acquire(kind, name))
	second.isBlocked(t, other, name)
	call := etcdtest.Go(func() error { return second.acquire(other, name) })
	etcdtest.WaitKeys(t, first.outside, name+"/", 2)
	require.NoError(t, first.release(name))
	require.NoError(t, call.Wait(t))
	require.NoError(t, second.release(name))
}

// enterTogether passes a double barrier twice.
func enterTogether(t *testing.T, name string, peers ...*peer) {
	t.Helper()
	both := func(do func(p *peer) error) {
		t.Helper()
		var calls []*etcdtest.Call
		for _, p := range peers {
			calls = append(calls, etcdtest.Go(func() error { return do(p) }))
		}
		for _, call := range calls {
			require.NoError(t, call.Wait(t))
		}
	}
	for range 2 {
		both(func(p *peer) error { return p.acquire("DoubleBarrier", name) })
		both(func(p *peer) error { return p.release(name) })
	}
}

// waitForNewKinds checks the rule by which the format can be extended: every version waits for a key of a
// kind of lock that it does not know.
func (p *peer) waitForNewKinds(t *testing.T) {
	for _, kind := range p.kinds {
		if kind == "DoubleBarrier" {
			continue
		}
		t.Run("a new kind and "+kind, func(t *testing.T) {
			t.Parallel()
			name := t.Name()
			key := name + "/~x/1234/5678"
			_, err := p.outside.Put(t.Context(), key, "")
			require.NoError(t, err)
			p.isBlocked(t, kind, name)
			call := etcdtest.Go(func() error { return p.acquire(kind, name) })
			etcdtest.WaitKeys(t, p.outside, name+"/", 2)
			_, err = p.outside.Delete(t.Context(), key)
			require.NoError(t, err)
			require.NoError(t, call.Wait(t))
			require.NoError(t, p.release(name))
		})
	}
}
