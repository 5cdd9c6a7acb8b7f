//go:build check

package player

import (
	_ "embed"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

//go:embed testdata/stub_test.go
var stubSource string

var generous = Limits{Processor: time.Minute, Asleep: time.Minute}

// enterModule changes to a new module that consists of one test file.
func enterModule(t *testing.T, source string) {
	t.Chdir(t.TempDir())
	require.NoError(t, os.WriteFile("go.mod", []byte("module stub\n\ngo 1.27\n"), 0o600))
	require.NoError(t, os.WriteFile("stub_test.go", []byte(source), 0o600))
}

// buildStub returns a player that does what its input says, and the warnings of its build.
func buildStub(t *testing.T) (Player, string) {
	enterModule(t, stubSource)
	var warnings strings.Builder
	p, err := Build(t.Context(), t.TempDir(), Source{Package: "stub"}, &warnings)
	require.NoError(t, err)
	return p, warnings.String()
}

func run(t *testing.T, p Player, input string, limits Limits) Result {
	result, err := p.Run(t.Context(), Job{Input: []byte(input), Limits: limits})
	require.NoError(t, err)
	return result
}

// mirror makes a folder that links to all entries of another, except one.
func mirror(t *testing.T, from, to, except string) {
	entries, err := os.ReadDir(from)
	require.NoError(t, err)
	require.NoError(t, os.MkdirAll(to, 0o755))
	for _, entry := range entries {
		if name := entry.Name(); name != except {
			require.NoError(t, os.Symlink(filepath.Join(from, name), filepath.Join(to, name)))
		}
	}
}
