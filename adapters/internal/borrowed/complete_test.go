package borrowed

import (
	"go/ast"
	"go/build"
	"go/parser"
	"go/token"
	"go/types"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// sharesMemory matches a signature that takes a string, or has a slice or a response anywhere.
var sharesMemory = regexp.MustCompile(`\w string|\.\.\.|\[\]|Response`)

func TestTableIsComplete(t *testing.T) {
	listed := []string{
		"concurrencytest.TestElectionLoop", // nothing outlives its virtual time
		"concurrencytest.Server.Client",    // it copies the dial options
	}
	for _, row := range table {
		listed = append(listed, strings.Fields(row.calls)...)
	}

	var needed []string
	for prefix, dir := range map[string]string{
		"":                 "../../..",
		"concurrencytest.": "../../../concurrencytest",
		"failover.":        "../../../failover",
		"otellocks.":       "../../otellocks",
		"promlocks.":       "../../promlocks",
	} {
		for name, signature := range exportedCalls(t, dir) {
			if sharesMemory.MatchString(types.ExprString(signature)) {
				needed = append(needed, prefix+name)
			}
		}
	}

	require.Subset(t, needed, []string{"NewMutex", "Mutex.Header", "STM.Get", "failover.DialOptions"})
	for _, call := range needed {
		assert.Contains(t, listed, call)
	}
}

// exportedCalls returns the signatures of a package's functions and methods, by names such as "Mutex.Lock".
func exportedCalls(t *testing.T, dir string) map[string]ast.Expr {
	pkg, err := build.ImportDir(dir, 0)
	require.NoError(t, err)

	calls := map[string]ast.Expr{}
	for _, name := range pkg.GoFiles {
		file, err := parser.ParseFile(token.NewFileSet(), filepath.Join(dir, name), nil, parser.SkipObjectResolution)
		require.NoError(t, err)
		ast.FileExports(file)

		for node := range ast.Preorder(file) {
			switch node := node.(type) {
			case *ast.FuncDecl:
				if call := nameOf(node); ast.IsExported(call) {
					calls[call] = node.Type
				}
			case *ast.TypeSpec:
				if iface, ok := node.Type.(*ast.InterfaceType); ok {
					for _, method := range iface.Methods.List {
						calls[node.Name.Name+"."+method.Names[0].Name] = method.Type
					}
				}
			}
		}
	}
	return calls
}

func nameOf(f *ast.FuncDecl) string {
	if f.Recv == nil {
		return f.Name.Name
	}
	return strings.TrimPrefix(types.ExprString(f.Recv.List[0].Type), "*") + "." + f.Name.Name
}
