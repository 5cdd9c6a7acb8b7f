// Package edited runs the tests of an example on an edited copy of its source.
package edited

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// Test runs the tests of the current folder that match the pattern, as if the file had each key of edits replaced by
// its value. It returns the output and the error of the go command.
func Test(t *testing.T, pattern, file string, edits map[string]string) (output string, err error) {
	t.Helper()
	path, err := filepath.Abs(file)
	require.NoError(t, err)
	source, err := os.ReadFile(path)
	require.NoError(t, err)

	text := string(source)
	for from, to := range edits {
		require.Equal(t, 1, strings.Count(text, from), "%q in %s", from, file)
		text = strings.Replace(text, from, to, 1)
	}

	dir := t.TempDir()
	changed, overlay := filepath.Join(dir, file), filepath.Join(dir, "overlay.json")
	require.NoError(t, os.WriteFile(changed, []byte(text), 0o600))
	list, err := json.Marshal(map[string]map[string]string{"Replace": {path: changed}})
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(overlay, list, 0o600))

	out, err := exec.CommandContext(t.Context(), "go", "test", "-vet=off", "-ldflags=-s -w", "-tags=check", "-overlay", overlay,
		"-v", "-run", pattern).CombinedOutput()
	return string(out), err
}
