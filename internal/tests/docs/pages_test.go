package docs

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// readFile returns the text of a file, whose path begins at the root of the repository.
func readFile(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(root, path))
	require.NoError(t, err)
	return string(text)
}

// goBlock matches the Go code of a page, and the output that the page shows for it.
var goBlock = regexp.MustCompile("(?ms)^```go\n(.*?)^```\n(?:\nIt prints\n\n((?:    .*?\n)+))?")

// requireOnPage requires that a page of docs/ shows the code.
func requireOnPage(t *testing.T, page, code string) {
	t.Helper()
	require.NotEmpty(t, code)
	for _, block := range goBlock.FindAllStringSubmatch(readFile(t, "docs/"+page), -1) {
		if strings.Contains(block[1], code) {
			return
		}
	}
	t.Fatalf("%s has no Go code with\n%s", page, code)
}

// outdent returns statements of a function as the pages show them.
func outdent(code string) string { return regexp.MustCompile(`(?m)^\t`).ReplaceAllString(code, "") }
