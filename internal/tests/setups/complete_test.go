package setups

import (
	"go/ast"
	"go/build"
	"go/parser"
	"go/token"
	"go/types"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// harmless are the methods that don't change a client.
var harmless = []string{"Client.Dial", "Client.Endpoints", "Client.GetLogger"}

// Whatever a new version of etcd's client adds needs a row.
func TestTable_IsComplete(t *testing.T) {
	covered := slices.Clone(harmless)
	for _, s := range setups {
		covered = append(covered, strings.Fields(strings.ReplaceAll(s.name, ",", ""))...)
	}
	names := slices.Concat(fieldsOf[clientv3.Config](), fieldsOf[clientv3.Client](), constructorsAndMethods(t))
	require.Subset(t, names, []string{"Config.Context", "Client.KV", "New", "Client.Close"})
	for _, name := range names {
		assert.True(t, slices.Contains(covered, name), "no setup has %s in its name", name)
	}
}

func fieldsOf[T clientv3.Config | clientv3.Client]() (names []string) {
	typ := reflect.TypeFor[T]()
	for f := range typ.Fields() {
		if f.IsExported() {
			names = append(names, typ.Name()+"."+f.Name)
		}
	}
	return names
}

// constructorsAndMethods reads the source of etcd's client. It returns the methods of Client, and the functions
// that make a client, its configuration or one of the APIs that the packages use.
func constructorsAndMethods(t *testing.T) (names []string) {
	products := []string{"*Client", "*Config", "KV", "Lease", "Watcher"}
	pkg, err := build.Import(reflect.TypeFor[clientv3.Client]().PkgPath(), ".", 0)
	require.NoError(t, err)
	for _, name := range pkg.GoFiles {
		file, err := parser.ParseFile(token.NewFileSet(), filepath.Join(pkg.Dir, name), nil, parser.SkipObjectResolution)
		require.NoError(t, err)
		for _, decl := range file.Decls {
			f, ok := decl.(*ast.FuncDecl)
			switch {
			case !ok || !f.Name.IsExported():
			case firstType(f.Recv) == "*Client":
				names = append(names, "Client."+f.Name.Name)
			case f.Recv == nil && slices.Contains(products, firstType(f.Type.Results)):
				names = append(names, f.Name.Name)
			}
		}
	}
	return names
}

func firstType(fields *ast.FieldList) string {
	if fields.NumFields() == 0 {
		return ""
	}
	return types.ExprString(fields.List[0].Type)
}
