//go:build check

package docs

import (
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestFencingTest_FailsWithoutTheGuard takes the guard out of the test in docs/testing.md. TestPrograms runs that test
// as it stands.
func TestFencingTest_FailsWithoutTheGuard(t *testing.T) {
	test := blockWith(t, "testing.md", "func TestFencing(")
	const guard = ".If(held.IsOwner())"
	require.Contains(t, test, guard)

	cmd := exec.CommandContext(t.Context(), "go", "test", "-mod=mod", "-vet=off", "-ldflags=-s -w", ".")
	cmd.Dir = newModule(t, "main_test.go", strings.Replace(test, guard, "", 1))
	out, err := cmd.CombinedOutput()
	require.Error(t, err)
	require.Contains(t, string(out), "a former holder has written")
}
