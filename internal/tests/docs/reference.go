package docs

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// root is the root of the repository, for each suite in internal/tests.
const root = "../../.."

// A Reference says where something is documented: under a heading, as in "docs/sessions.md#shutting-down", or in the
// comment of a declaration, as in "session.go#Session.Close". The path starts at the root of the repository.
type Reference string

// AssertExists checks that the page has the heading, or that the Go file has the declaration, with a comment.
func (r Reference) AssertExists(t *testing.T) {
	t.Helper()
	path, name, _ := strings.Cut(string(r), "#")

	names := anchors
	if filepath.Ext(path) == ".go" {
		names = documentedNames
	}
	assert.Contains(t, names(t, filepath.Join(root, path)), name, "the reference %s", r)
}

// anchors returns the names that GitHub gives to the headings of a page.
func anchors(t *testing.T, page string) (names []string) {
	t.Helper()
	text, err := os.ReadFile(page)
	require.NoError(t, err)

	for _, heading := range regexp.MustCompile(`(?m)^#+ (.*)`).FindAllStringSubmatch(string(text), -1) {
		name := regexp.MustCompile(`[^\w -]`).ReplaceAllString(strings.ToLower(heading[1]), "")
		names = append(names, strings.ReplaceAll(name, " ", "-"))
	}
	return names
}

// documentedNames returns the functions, methods and types of a Go file that have a comment. A method is "Type.Method".
func documentedNames(t *testing.T, path string) (names []string) {
	t.Helper()
	file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.ParseComments)
	require.NoError(t, err)

	for _, decl := range file.Decls {
		switch d := decl.(type) {
		case *ast.FuncDecl:
			if d.Doc != nil {
				names = append(names, receiverPrefix(d)+d.Name.Name)
			}
		case *ast.GenDecl:
			if d.Doc != nil && d.Tok == token.TYPE {
				names = append(names, d.Specs[0].(*ast.TypeSpec).Name.Name)
			}
		}
	}
	return names
}

// receiverPrefix returns "Type." for a method, and "" for a function.
func receiverPrefix(f *ast.FuncDecl) string {
	if f.Recv == nil {
		return ""
	}
	return strings.TrimPrefix(types.ExprString(f.Recv.List[0].Type), "*") + "."
}
