//go:build check

package docs

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"example.com/etcd/concurrency/internal/etcdtest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m, etcdtest.IgnoreServer()...) }

const (
	module = "example.com/etcd/concurrency"
	// address is where the programs of the pages look for etcd.
	address = "localhost:2379"
)

var packageClause = regexp.MustCompile(`(?m)^package `)

// programs returns the blocks of a page that have a package clause or an output. The others are recipes and fragments.
func programs(page string) [][]string {
	return slices.DeleteFunc(goBlock.FindAllStringSubmatch(page, -1), func(block []string) bool {
		return !packageClause.MatchString(block[1]) && block[2] == ""
	})
}

// TestPrograms pastes each program of README.md and docs/ into a new module. A program has to end by itself, without an
// error, and print what the page shows. A block without a package clause is added to
// the end of the page's first program.
func TestPrograms(t *testing.T) {
	pages, err := filepath.Glob(filepath.Join(root, "docs", "*.md"))
	require.NoError(t, err)
	for _, page := range append(pages, filepath.Join(root, "README.md")) {
		if page == guide {
			continue // its blocks are parts of one program
		}
		text, err := os.ReadFile(page)
		require.NoError(t, err)
		require.Len(t, goBlock.FindAll(text, -1), bytes.Count(text, []byte("```go\n")), "%s has a block that this test does not understand", page)
		all := programs(string(text))
		for _, match := range all {
			t.Run(filepath.Base(page), func(t *testing.T) {
				t.Parallel()
				source, prints := match[1], match[2]
				if !packageClause.MatchString(source) {
					source = strings.TrimSuffix(all[0][1], "}\n") + source + "}\n"
					prints = all[0][2] + prints
				}
				try(t, source, regexp.MustCompile(`(?m)^    `).ReplaceAllString(prints, ""))
			})
		}
	}
}

// try runs a program in a module of its own.
func try(t *testing.T, text, prints string) {
	require.NotEmpty(t, prints, "the page does not say what this prints:\n%s", text)
	dir := newModule(t, "main.go", text)
	run(t, dir, "go", "vet", "-mod=mod", ".")
	run(t, dir, "go", "build", "-mod=mod", "-ldflags=-s -w", "-o", "try.exe", ".")
	require.Equal(t, prints, run(t, dir, filepath.Join(dir, "try.exe")), "the output of\n%s", text)
}

// newModule returns the folder of a new module with one file. It finds this module in the checkout. If the file
// has the address of an etcd, it gets the address of a new, empty one.
func newModule(t *testing.T, name, text string) (dir string) {
	checkout, err := filepath.Abs(root)
	require.NoError(t, err)
	dir = t.TempDir()
	if strings.Contains(text, address) {
		server := etcdtest.New(t)
		text = strings.ReplaceAll(text, address, strings.TrimPrefix(server.Endpoint(0), "http://"))
	}
	require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))

	run(t, dir, "go", "mod", "init", "try")
	var sums []byte // of everything that the program may need, so that nothing is downloaded
	for _, m := range []string{"", "/adapters"} {
		if m != "" && !strings.Contains(text, module+m) {
			continue
		}
		run(t, dir, "go", "mod", "edit", "-require", module+m+"@v0.0.0", "-replace", module+m+"="+checkout+m)
		sum, err := os.ReadFile(filepath.Join(root, m, "go.sum"))
		require.NoError(t, err)
		sums = append(sums, sum...)
	}
	require.NoError(t, os.WriteFile(filepath.Join(dir, "go.sum"), sums, 0o600))
	return dir
}

// run runs a command in a folder and returns its output.
func run(t *testing.T, dir, name string, args ...string) string {
	t.Helper()
	var out, errs bytes.Buffer
	cmd := exec.CommandContext(t.Context(), name, args...)
	cmd.Dir, cmd.Stdout, cmd.Stderr = dir, &out, &errs
	err := cmd.Run()
	require.NoError(t, err, "%s %v\n%s%s", name, args, errs.String(), out.String())
	return out.String()
}
