package docs

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestRecipes_AreOnThePages(t *testing.T) {
	for _, r := range []struct{ function, file, page string }{
		{"elect", "loop_test.go", "migration.md"},
		{"resignAtEnd", "shutdown_test.go", "sessions.md"},
		{"checkpoint", "checkpoint_test.go", "elections.md"},
		{"doWithPermit", "permit_test.go", "locks.md"},
		{"secureClient", "client_test.go", "operations.md"},
		{`\(b bank\) deposit`, root + "/examples/bank/main.go", "guide.md"},
		{"lead", "elections_test.go", "elections.md"},
	} {
		source, err := os.ReadFile(r.file)
		require.NoError(t, err)
		page, err := os.ReadFile(filepath.Join(root, "docs", r.page))
		require.NoError(t, err)
		code := regexp.MustCompile(`(?ms)^func ` + r.function + `\(.*?^}$`).Find(source)
		require.NotEmpty(t, code)
		require.Contains(t, string(page), indented(string(code)))
	}
}

// make fencing runs this code on PostgreSQL.
func TestGuide_HasTheSQLOfTheExample(t *testing.T) {
	source, err := os.ReadFile(filepath.Join(root, "examples", "bank", "accounts.go"))
	require.NoError(t, err)
	page, err := os.ReadFile(filepath.Join(root, "docs", "guide.md"))
	require.NoError(t, err)

	_, afterImports, _ := strings.Cut(string(source), "\n)\n")
	require.Contains(t, afterImports, "UPDATE accounts")
	require.Contains(t, string(page), indented(afterImports))
}

func TestTransactions_HasTheTransferOfTheExample(t *testing.T) {
	source, err := os.ReadFile(filepath.Join(root, "example_test.go"))
	require.NoError(t, err)
	page, err := os.ReadFile(filepath.Join(root, "docs", "transactions.md"))
	require.NoError(t, err)

	_, example, _ := strings.Cut(string(source), "func ExampleNewSTM()")
	code := regexp.MustCompile(`(?ms)^\ttransfer := func\(.*?^\t}$`).FindString(example)
	require.Contains(t, code, "NewSTM")
	require.Contains(t, string(page), strings.ReplaceAll(code, "\t", "    "))
}

// indented returns code as the pages show it.
func indented(code string) string {
	return regexp.MustCompile(`(?m)^.`).ReplaceAllString(strings.ReplaceAll(code, "\t", "    "), "    $0")
}
