//go:build check

package install

import (
	"go/format"
	"os"
	"path/filepath"
	"regexp"
	"testing"
	"testing/fstest"

	"github.com/stretchr/testify/require"
)

// These two files differ in the import path, and so perhaps in the order of their imports.
var (
	importsUpstream = formatted(`package try

import (
	_ "fmt"
	locks "go.etcd.io/etcd/client/v3/concurrency" // a comment
)

// Mutex has a comment too.
type Mutex = locks.Mutex
`)
	importsOurs = formatted(`package try

import (
	locks "example.com/etcd/concurrency" // a comment
	_ "fmt"
)

// Mutex has a comment too.
type Mutex = locks.Mutex
`)
)

func formatted(source string) string {
	text, err := format.Source([]byte(source))
	if err != nil {
		panic(err)
	}
	return string(text)
}

// TestMigration pastes the commands for moving to this package, and those for going back.
func TestMigration(t *testing.T) {
	there := migrationCommands(t, "Change the import")
	back := migrationCommands(t, "Going back to upstream")
	for _, shell := range []shell{bash, zsh} {
		for name, importers := range map[string][]string{
			"no file":       nil,
			"several files": {"a.go", "b/b.go"},
			"spaces":        {"a file.go", "testdata/Kim's folder/b.go"},
		} {
			t.Run(shell[0]+"/"+name, func(t *testing.T) {
				dir := filepath.Join(t.TempDir(), "my module")
				require.NoError(t, os.CopyFS(dir, moduleWith(importers, importsUpstream)))

				shell.paste(t, dir, there)
				requireGoFiles(t, dir, moduleWith(importers, importsOurs))

				shell.paste(t, dir, back, "GOPROXY=off", "GOWORK=off")
				requireGoFiles(t, dir, moduleWith(importers, importsUpstream))
			})
		}
	}
}

// migrationCommands returns the first block after a heading of docs/migration.md.
func migrationCommands(t *testing.T, heading string) string {
	page, err := os.ReadFile(filepath.Join(root, "docs/migration.md"))
	require.NoError(t, err)
	match := regexp.MustCompile(`# ` + heading + `\n(?:.*\n)*?((?:    .*\n)+)`).FindSubmatch(page)
	require.NotNil(t, match, heading)
	return string(match[1])
}

// moduleWith returns a module in which the importers have the source. Its other Go files must never change.
// An empty package stands in for upstream's, so that `go mod tidy` downloads nothing.
func moduleWith(importers []string, source string) fstest.MapFS {
	module := fstest.MapFS{
		"go.mod":                    {Data: []byte("module try\ngo 1.27\nreplace go.etcd.io/etcd/client/v3 => ./client\n")},
		"client/go.mod":             {Data: []byte("module go.etcd.io/etcd/client/v3\n")},
		"client/concurrency/doc.go": {Data: []byte("package concurrency\n")},
		"unformatted.go":            {Data: []byte("package   try\n")},
		"vendor/a/a.go":             {Data: []byte(importsUpstream)},
		"vendor/b/b.go":             {Data: []byte(importsOurs)},
	}
	for _, name := range importers {
		module[name] = &fstest.MapFile{Data: []byte(source)}
	}
	return module
}

func requireGoFiles(t *testing.T, dir string, want fstest.MapFS) {
	t.Helper()
	for name, file := range want {
		if filepath.Ext(name) == ".go" {
			got, err := os.ReadFile(filepath.Join(dir, name))
			require.NoError(t, err)
			require.Equal(t, string(file.Data), string(got), name)
		}
	}
}
