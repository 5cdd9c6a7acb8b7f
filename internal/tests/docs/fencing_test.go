//go:build check

package docs

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestFencingTest_FailsWithoutTheGuard takes the guard out of the test in docs/testing.md. TestPrograms runs that test
// as it stands.
func TestFencingTest_FailsWithoutTheGuard(t *testing.T) {
	page, err := os.ReadFile(filepath.Join(root, "docs", "testing.md"))
	require.NoError(t, err)
	var test string
	for _, match := range program.FindAllStringSubmatch(string(page), -1) {
		if strings.Contains(match[1], "func TestFencing(") {
			test = match[1]
		}
	}
	const guard = ".If(held.IsOwner())"
	require.Contains(t, test, guard)

	cmd := exec.CommandContext(t.Context(), "go", "test", "-mod=mod", "-vet=off", "-ldflags=-s -w", ".")
	cmd.Dir = newModule(t, "main_test.go", strings.Replace(test, guard, "", 1))
	out, err := cmd.CombinedOutput()
	require.Error(t, err)
	require.Contains(t, string(out), "a former holder has written")
}
