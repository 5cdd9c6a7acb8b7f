//go:build check

package docs

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestLoopTest plugs the loops of testdata/loops_test.go into the test of docs/migration.md.
func TestLoopTest(t *testing.T) {
	t.Parallel()
	test := blockWith(t, "migration.md", "func TestElectionLoop(")

	t.Run("as it stands", func(t *testing.T) {
		requireVerdicts(t, test, map[string]string{
			"RunLeader":                       "",
			"the page's loop":                 "",
			"no flaw":                         "",
			"exits and is restarted":          "",
			"tries one session":               "question 1",
			"tries ten sessions":              "question 1",
			"ends after a failed campaign":    "question 2",
			"ends after its term":             "question 2",
			"keeps its session":               "question 2",
			"works until it is elected again": "question 3",
			"works until another leads":       "question 3",
			"sleeps in the background":        "",
			"sleeps, and tries one session":   "question 1",
			"locks a Mutex":                   "",
			"locks, and keeps its session":    "question 2",
			"locks, and keeps working":        "question 3",
			"never works":                     "check runLoop",
		})
	})

	t.Run("for work that goes on through an outage", func(t *testing.T) {
		requireVerdicts(t, strings.Replace(test, "t.Errorf", "t.Logf", 1), map[string]string{
			"works until it is elected again": "question 3",
			"works until another leads":       "",
		})
	})
}

// requireVerdicts runs the test with each loop. A verdict is the only advice that it may give, or empty if it has to pass.
func requireVerdicts(t *testing.T, test string, verdicts map[string]string) {
	dir := newModule(t, "main_test.go", strings.Replace(test, "func runLoop(", "func runLeader(", 1))
	loops := readFile(t, "internal/tests/docs/testdata/loops_test.go") +
		blockWith(t, "migration.md", "func elect(") + blockWith(t, "migration.md", "func stopWhenReplaced(")
	require.NoError(t, os.WriteFile(filepath.Join(dir, "loops_test.go"), []byte(loops), 0o600))
	run(t, dir, "go", "test", "-mod=mod", "-vet=off", "-ldflags=-s -w", "-c", "-o", "try.exe", ".")

	advice := regexp.MustCompile(`question \d|check runLoop|panic:`)
	for loop, verdict := range verdicts {
		t.Run(loop, func(t *testing.T) {
			out, err := exec.CommandContext(t.Context(), filepath.Join(dir, "try.exe"), "-loop", loop).CombinedOutput()
			if verdict == "" {
				require.NoError(t, err, "%s", out)
				return
			}
			require.Error(t, err)
			require.Equal(t, []string{verdict}, slices.Compact(advice.FindAllString(string(out), -1)), "%s", out)
		})
	}
}
