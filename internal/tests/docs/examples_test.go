//go:build check

package docs

import (
	"go/ast"
	"go/doc"
	"go/parser"
	"go/token"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestExamples runs the examples of the package page in a module of their own and compares their outputs. The second
// run finds the keys that the first one has left. Each example has to work when its body is pasted into main, so it
// may use no other declaration of the file.
func TestExamples(t *testing.T) {
	paths, err := filepath.Glob(filepath.Join(root, "example*_test.go"))
	require.NoError(t, err)
	require.NotEmpty(t, paths)

	files := variant{}
	for _, path := range append(paths, filepath.Join(root, "failover", "example_test.go")) {
		name := strings.TrimPrefix(filepath.ToSlash(path), root+"/")
		files[name] = readFile(t, name)
	}
	files.tolerateStalls(t)

	for name, text := range files {
		t.Run(name, func(t *testing.T) { runExamples(t, name, text) })
	}
}

func runExamples(t *testing.T, name, text string) {
	file, err := parser.ParseFile(token.NewFileSet(), name, text, parser.ParseComments)
	require.NoError(t, err)
	examples := doc.Examples(file)
	require.NotEmpty(t, examples)
	for _, e := range examples {
		require.NotEmpty(t, e.Output, "Example%s has no output", e.Name)
	}
	for _, decl := range file.Decls {
		if f, ok := decl.(*ast.FuncDecl); ok {
			require.True(t, strings.HasPrefix(f.Name.Name, "Example"), "readers of the examples can't see %s", f.Name.Name)
			continue
		}
		require.Equal(t, token.IMPORT, decl.(*ast.GenDecl).Tok, "readers of the examples can't see what is declared here")
	}

	require.Equal(t, strings.Count(text, "clientv3.New"), strings.Count(text, address),
		"every client must connect to %s", address)
	dir := newModule(t, "example_test.go", text)
	run(t, dir, "go", "test", "-mod=mod", "-vet=off", "-c", "-o", "examples.exe", ".") // vet looks for the package of the examples
	for range 2 {
		out := run(t, dir, filepath.Join(dir, "examples.exe"), "-test.v")
		require.Equal(t, len(examples), strings.Count(out, "--- PASS: Example"), out)
	}
}
