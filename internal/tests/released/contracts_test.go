//go:build check

package released

import (
	"bytes"
	"encoding/json"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A correction names contract tests of a release that expect a result that was corrected on purpose.
type correction struct {
	Tests   *regexp.Regexp // matches their names
	Output  string         // part of their output, so that no other failure is excused
	Because string
}

// The earlier releases expect upstream to lose three races, which now and then it wins.
var upstreamWins = []correction{
	{Tests: regexp.MustCompile("/L13/eight/upstream"), Output: `"the process died"; it holds`},
	{Tests: regexp.MustCompile("/L22/wait/upstream"), Output: `"Done stays open"; it holds`},
	{Tests: regexp.MustCompile("/S11/all/upstream"), Output: `"contexts live after the pause"; it holds`},
}

// Two of their tests count requests just after a client's first session, and so race with the login of its standing stream.
var firstLoginInterferes = []correction{
	// A request that is denied during a login is sent again. A pair has two such requests.
	{Tests: regexp.MustCompile("/L15/permanent/here"), Output: "asked 2 times"},
	{Tests: regexp.MustCompile("/L15/permanent/here.*_pair"), Output: "asked 3 times"},
	{Tests: regexp.MustCompile("/L15/permanent/here.*_pair"), Output: "asked 4 times"},
	// The login replaces the token that the test has made invalid.
	{Tests: regexp.MustCompile("^TestPassword_CallsWithoutTheOptionsOutlastALoginThatIsStuck"), Output: `"0" is not greater than "1"`},
}

// excuse removes the failures that c names, and returns their number.
func (c correction) excuse(failures map[string]string) int {
	before := len(failures)
	maps.DeleteFunc(failures, func(name, output string) bool {
		return c.Tests.MatchString(name) && strings.Contains(output, c.Output)
	})
	return before - len(failures)
}

// An adaptation replaces the only occurrence of a text in a file of the contract tests.
type adaptation struct{ File, Old, New, Because string }

// TestContracts runs the contract tests of each release against the current library. They
// notice changes of behavior, which a comparison of signatures can't see.
func TestContracts(t *testing.T) {
	root, releases := load(t)
	for _, r := range releases {
		r.root, r.dir = root, filepath.Join(root, ".build/contracts", r.Version)
		t.Run(r.Version, func(t *testing.T) {
			r.checkOut(t)
			r.replaceLibrary(t)
			for _, a := range r.Adapted {
				a.apply(t, filepath.Join(r.dir, r.Contract))
			}
			if r.Obsolete.Tests != "" {
				t.Logf("%s is not run: %s", r.Obsolete.Tests, r.Obsolete.Because)
			}
			failures := r.runContract(t)
			for _, c := range slices.Concat(upstreamWins, firstLoginInterferes) {
				c.excuse(failures)
			}
			for _, c := range r.Corrected {
				require.NotEmpty(t, c.Because, "no reason for %s", c.Tests)
				n := c.excuse(failures)
				assert.Positive(t, n, "%s no longer fails with %q", c.Tests, c.Output)
				t.Logf("%s fails %d times, as expected: %s", c.Tests, n, c.Because)
			}
			for _, name := range slices.Sorted(maps.Keys(failures)) {
				t.Errorf("%s\n%s", name, failures[name])
			}
		})
	}
}

func (a adaptation) apply(t *testing.T, dir string) {
	require.NotEmpty(t, a.Because, "no reason for %q", a.New)
	path := filepath.Join(dir, a.File)
	text, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Equal(t, 1, strings.Count(string(text), a.Old), "%q in %s", a.Old, a.File)
	require.NoError(t, os.WriteFile(path, []byte(strings.Replace(string(text), a.Old, a.New, 1)), 0o600))
	t.Logf("%s has %q instead of %q: %s", a.File, a.New, a.Old, a.Because)
}

// replaceLibrary replaces the public packages and their internal dependencies with the current ones. The
// contract tests, their servers and their faults stay as they were released.
func (r *release) replaceLibrary(t *testing.T) {
	const format = `{{if and .Module .Module.Main}}.{{slice .ImportPath (len .Module.Path)}} {{join .GoFiles " "}}{{end}}`
	list := command(t, r.root, "go", append([]string{"list", "-deps", "-f", format}, r.packages()...)...)
	require.NotEmpty(t, list)
	for line := range strings.Lines(list) {
		dir, files, _ := strings.Cut(line, " ")
		old, err := filepath.Glob(filepath.Join(r.dir, dir, "*.go"))
		require.NoError(t, err)
		for _, file := range old {
			if !strings.HasSuffix(file, "_test.go") || !slices.Contains(r.packages()[1:], dir) {
				require.NoError(t, os.Remove(file))
			}
		}
		for file := range strings.FieldsSeq(files) {
			r.copyCurrent(t, filepath.Join(dir, file))
		}
	}
}

// runContract returns the output of each test that has failed other than through a subtest.
func (r *release) runContract(t *testing.T) (failures map[string]string) {
	args := []string{"test", "-json", "-count=1", "-p=1", "-vet=off", "-skip", r.Obsolete.Tests, "./" + r.Contract}
	cmd := exec.CommandContext(t.Context(), "go", append(args, r.packages()[1:]...)...)
	cmd.Dir, cmd.Stderr = r.dir, os.Stderr
	out, err := cmd.Output()

	failures = map[string]string{}
	outputs, explained, actions := map[string]string{}, map[string]bool{}, map[string]int{}
	for line := range bytes.Lines(out) {
		var event struct{ Action, Test, Output string }
		require.NoError(t, json.Unmarshal(line, &event))
		if !strings.HasPrefix(event.Output, "=== ") {
			outputs[event.Test] += event.Output
		}
		if event.Test == "" {
			continue
		}
		actions[event.Action]++
		if event.Action == "pass" {
			delete(outputs, event.Test)
		}
		if event.Action == "fail" && !explained[event.Test] {
			failures[event.Test] = outputs[event.Test]
			for i, c := range event.Test {
				if c == '/' {
					explained[event.Test[:i]] = true
				}
			}
		}
	}
	if actions["pass"] == 0 || actions["run"] != actions["pass"]+actions["fail"] || bytes.Contains(out, []byte(`"Output":"panic: `)) {
		t.Fatalf("the tests did not run to the end:\n%s", strings.Join(slices.Sorted(maps.Values(outputs)), ""))
	}
	if len(failures) == 0 {
		require.NoError(t, err, outputs[""])
	}
	t.Logf("%d tests pass", actions["pass"])
	return failures
}
