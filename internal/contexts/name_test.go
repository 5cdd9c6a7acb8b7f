package contexts

import (
	"context"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

type handMade struct{ context.Context }

func TestName_ReadsNoFieldsOfAParent(t *testing.T) {
	for _, verb := range []string{"%s", "%v", "%+v"} {
		require.Equal(t, "contexts.handMade", fmt.Sprintf(verb, &Repeatable{handMade{t.Context()}}))
		require.Equal(t, "context.Background.WithCancel", fmt.Sprintf(verb, WithCheck(context.Background(), nil)))
	}
}

// Some of our contexts reach a program only in rare setups, so this test reads the source.
func TestName_EachContextOfTheLibraryHasOne(t *testing.T) {
	paths, err := filepath.Glob("../*/*.go")
	require.NoError(t, err)

	var contexts, printable []string
	for _, path := range paths {
		if strings.HasSuffix(path, "_test.go") {
			continue
		}
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, 0)
		require.NoError(t, err)

		for node := range ast.Preorder(file) {
			switch node := node.(type) {
			case *ast.TypeSpec:
				if embedsContext(node) {
					contexts = append(contexts, file.Name.Name+"."+node.Name.Name)
				}
			case *ast.FuncDecl:
				if node.Recv != nil && node.Name.Name == "String" {
					receiver := strings.TrimPrefix(types.ExprString(node.Recv.List[0].Type), "*")
					printable = append(printable, file.Name.Name+"."+receiver)
				}
			}
		}
	}

	require.Contains(t, contexts, "contexts.Checked")
	require.Subset(t, printable, contexts)
}

func embedsContext(spec *ast.TypeSpec) bool {
	s, ok := spec.Type.(*ast.StructType)
	if !ok {
		return false
	}
	for _, field := range s.Fields.List {
		if field.Names == nil && types.ExprString(field.Type) == "context.Context" {
			return true
		}
	}
	return false
}
