//go:build check

// Package released checks that the package still fits what was written for its released versions, which
// releases.json lists: programs and processes that share locks with it (`make released`), and their
// contract tests (`make contracts`). It reads the versions from the Git history.
package released

import (
	"bytes"
	"encoding/json"
	"flag"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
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
	Version  string                                 // a commit or a tag
	About    string                                 // what was released
	Peer     []string                               // the files of the command peer that the version can be built with
	Packages []string                               // the folders of its packages beside the root; their tests count as contract tests
	Accepted []struct{ Difference, Because string } // incompatible changes of the API

	NewKeyFormat int // the version of docs/formats.md, if this release is the first to name it

	Contract  string       // the folder of the contract tests
	Corrected []correction // the contract tests that pin a wrong result
	Adapted   []adaptation // what their helpers assume about the package, although no program can rely on it
	// Obsolete contract tests are not run, because they would use up the time limit.
	// Tests is a pattern for go test -skip.
	Obsolete struct{ Tests, Because string }

	root   string // of the working tree
	dir    string // with the files of the version
	module string // the module path in dir
}

// load returns the root of the working tree and the releases.
func load(t *testing.T) (root string, releases []release) {
	root, err := filepath.Abs("../../..")
	require.NoError(t, err)
	list, err := os.ReadFile("releases.json")
	require.NoError(t, err)
	require.NoError(t, json.Unmarshal(list, &releases))
	require.NotEmpty(t, releases)
	return root, releases
}

var quick = flag.Bool("quick", false, "check only the oldest release, the first of each key format, and the latest two")

// landmarks returns the releases for -quick.
func landmarks(all []release) (some []release) {
	for i, r := range all {
		if i == 0 || r.NewKeyFormat != 0 || i >= len(all)-2 {
			some = append(some, r)
		}
	}
	return some
}

func TestReleased(t *testing.T) {
	root, releases := load(t)
	if *quick {
		releases = landmarks(releases)
	}

	server := etcdtest.New(t)
	build := filepath.Join(root, ".build/released") // a fixed path, so that the build cache applies
	require.NoError(t, os.MkdirAll(build, 0o700))
	current := startPeer(t, root, filepath.Join(build, "peer.exe"), server)
	t.Run("current", func(t *testing.T) { t.Parallel(); current.waitForNewKinds(t) })
	for _, r := range releases {
		r.root, r.dir = root, filepath.Join(build, r.Version)
		t.Run(r.Version, func(t *testing.T) {
			t.Parallel()
			r.checkOut(t)
			r.takeCurrentPath(t)
			r.remove(t, peerDir)
			for _, file := range r.Peer {
				r.copyCurrent(t, filepath.Join(peerDir, file))
			}
			t.Run("API", func(t *testing.T) { t.Parallel(); r.compareAPI(t) })
			for _, pkg := range r.packages() {
				t.Run("examples of "+pkg, func(t *testing.T) { t.Parallel(); r.vetExamples(t, pkg) })
			}
			t.Run("locks", func(t *testing.T) {
				t.Parallel()
				released := startPeer(t, r.dir, filepath.Join(r.dir, "peer.exe"), server)
				released.waitForNewKinds(t)
				shareLocks(t, current, released)
			})
		})
	}
}

// packages returns the public packages of the version, as the go command names them.
func (r *release) packages() []string {
	all := []string{"."}
	for _, dir := range r.Packages {
		all = append(all, "./"+dir)
	}
	return all
}

// commands has an element for each command that is running. Most of them compile, and all tests run at once.
var commands = make(chan struct{}, runtime.GOMAXPROCS(0))

// command runs a command in the folder and returns its output.
func command(t *testing.T, dir, name string, args ...string) string {
	t.Helper()
	commands <- struct{}{}
	defer func() { <-commands }()

	var out, problems bytes.Buffer
	cmd := exec.CommandContext(t.Context(), name, args...)
	cmd.Dir, cmd.Stdout, cmd.Stderr = dir, &out, &problems
	require.NoError(t, cmd.Run(), "%v\n%s%s", cmd, &out, &problems)
	return out.String()
}

// checkOut writes the files of the version to its folder, with the present requirements, so that no other modules are
// needed. The version keeps its module path, by which some of its tests recognize goroutines.
func (r *release) checkOut(t *testing.T) {
	err := exec.CommandContext(t.Context(), "git", "-C", r.root, "cat-file", "-e", r.Version+"^{commit}").Run()
	require.NoError(t, err, "this clone does not have the released version %s. "+
		"If it is a shallow one, run: git fetch --unshallow --tags", r.Version)
	require.NoError(t, os.RemoveAll(r.dir))
	require.NoError(t, os.MkdirAll(r.dir, 0o700))
	archive := filepath.Join(t.TempDir(), "released.tar")
	command(t, r.root, "git", "archive", "-o", archive, r.Version)
	command(t, r.dir, "tar", "-xf", archive)
	r.module = modulePath(t, r.dir)
	r.copyCurrent(t, "go.mod")
	r.copyCurrent(t, "go.sum")
}

// remove deletes the files of the version that match the pattern.
func (r *release) remove(t *testing.T, pattern string) {
	files, err := filepath.Glob(filepath.Join(r.dir, pattern))
	require.NoError(t, err)
	for _, file := range files {
		require.NoError(t, os.RemoveAll(file))
	}
}

// copyCurrent copies a file from the working tree to the folder of the version, under the module path there.
func (r *release) copyCurrent(t *testing.T, file string) {
	data, err := os.ReadFile(filepath.Join(r.root, file))
	require.NoError(t, err)
	data = changePath(data, modulePath(t, r.root), r.module)
	require.NoError(t, os.MkdirAll(filepath.Join(r.dir, filepath.Dir(file)), 0o700))
	require.NoError(t, os.WriteFile(filepath.Join(r.dir, file), data, 0o600))
}

// compareAPI fails if the exported API has other incompatible changes than those that are accepted.
func (r *release) compareAPI(t *testing.T) {
	// With -n, the go command builds the tool and prints its path.
	apidiff := strings.TrimSpace(command(t, r.root, "go", "tool", "-n", "-modfile=tools.mod", "apidiff"))
	var found, accepted []string
	for _, pkg := range r.packages() {
		command(t, r.dir, apidiff, "-w", "released.api", pkg)
		for line := range strings.Lines(command(t, r.root, apidiff, "-incompatible", filepath.Join(r.dir, "released.api"), pkg)) {
			found = append(found, strings.TrimSpace(strings.TrimPrefix(line, "- ")))
		}
	}
	for _, a := range r.Accepted {
		require.NotEmpty(t, a.Because, "no reason for accepting %q", a.Difference)
		accepted = append(accepted, a.Difference)
	}
	require.ElementsMatch(t, accepted, found)
}

// vetExamples compiles the released examples against the present package.
func (r *release) vetExamples(t *testing.T, pkg string) {
	replace := map[string]string{}
	tests, err := filepath.Glob(filepath.Join(r.root, pkg, "*_test.go"))
	require.NoError(t, err)
	for _, test := range tests {
		replace[test] = "" // which removes it
	}
	examples, err := filepath.Glob(filepath.Join(r.dir, pkg, "example*_test.go"))
	require.NoError(t, err)
	require.NotEmpty(t, examples)
	for _, example := range examples {
		replace[filepath.Join(r.root, pkg, filepath.Base(example))] = example
	}
	overlay, err := json.Marshal(struct{ Replace map[string]string }{replace})
	require.NoError(t, err)
	file := filepath.Join(r.dir, pkg, "overlay.json")
	require.NoError(t, os.WriteFile(file, overlay, 0o600))
	command(t, r.root, "go", "vet", "-overlay", file, pkg)
}
