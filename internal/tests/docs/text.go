package docs

import (
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// Text returns a page or a Go file on one line, so that a suite in internal/tests can look for a quote however the
// paragraph or comment is wrapped. The path starts at the root of the repository.
func Text(t *testing.T, path string) string {
	t.Helper()
	file, err := os.ReadFile("../../../" + path)
	require.NoError(t, err)

	uncommented := strings.ReplaceAll(string(file), "\n//", "\n")
	return strings.Join(strings.Fields(uncommented), " ")
}
