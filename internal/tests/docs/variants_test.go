//go:build check

package docs

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// A variant is a copy of the examples that a test may edit before it builds them. It has the text of each file by its name.
type variant map[string]string

// newVariant returns the examples of the package, that of failover as Example_failover, and the programs of two pages as
// Example_readme and Example_elections.
func newVariant(t *testing.T) variant {
	adopt := strings.NewReplacer("package failover_test", "package concurrency_test", "func Example(", "func Example_failover(")
	v := variant{
		"example_test.go":          readFile(t, "example_test.go"),
		"example_services_test.go": readFile(t, "example_services_test.go"),
		"failover_test.go":         adopt.Replace(readFile(t, "failover/example_test.go")),
		"readme_test.go":           asExample("Example_readme", readFile(t, "README.md")),
		"elections_test.go":        asExample("Example_elections", readFile(t, "docs/elections.md")),
	}
	v.tolerateStalls(t)
	return v
}

// tolerateStalls lets an example wait that only tries a free lock. A try gives etcd only a second, for which a busy
// machine may stall.
func (v variant) tolerateStalls(t *testing.T) {
	v.replace(t, "ExampleLocks_Acquire", "MaxWait(0)", "MaxWait(time.Minute)")
	v.replace(t, "ExampleLocks_Do_withPermit", "MaxWait(time.Second)", "MaxWait(time.Minute)")
}

// asExample turns the first program of a page into an example, and adds the other blocks to its end.
func asExample(name, page string) string {
	blocks := programs(page)
	code := []string{strings.TrimSuffix(blocks[0][1], "}\n")}
	prints := []string{blocks[0][2]}
	for _, block := range blocks[1:] {
		code = append(code, lineStart.ReplaceAllString(block[1], "\t$0"))
		prints = append(prints, block[2])
	}

	rename := strings.NewReplacer("package main", "package concurrency_test", "func main(", "func "+name+"(")
	output := strings.ReplaceAll(strings.Join(prints, ""), "    ", "")
	return rename.Replace(strings.Join(code, "")) + outputComment(output) + "}\n"
}

var lineStart = regexp.MustCompile(`(?m)^.`)

func outputComment(output string) string {
	return "\n\t// Output:\n" + lineStart.ReplaceAllString(output, "\t// $0")
}

// edit changes the text of an example, which lacks its closing brace.
func (v variant) edit(t *testing.T, example string, change func(string) string) {
	function := regexp.MustCompile(`(?ms)^(func ` + example + `\(\).*?)^}$`)
	for name, text := range v {
		if match := function.FindStringSubmatch(text); match != nil {
			v[name] = strings.Replace(text, match[1], change(match[1]), 1)
			return
		}
	}
	require.FailNow(t, "there is no "+example)
}

// replace replaces a text that an example has exactly once.
func (v variant) replace(t *testing.T, example, from, to string) {
	v.edit(t, example, func(text string) string {
		require.Equal(t, 1, strings.Count(text, from), "%q in %s", from, example)
		return strings.Replace(text, from, to, 1)
	})
}

// expect replaces the output of an example.
func (v variant) expect(t *testing.T, example, output string) {
	v.edit(t, example, func(text string) string {
		code, _, found := strings.Cut(text, "// Output:")
		require.True(t, found, example)
		return code + outputComment(output)
	})
}

// build returns a function that starts an example as a process, with the etcd at an endpoint. That process fails unless it
// prints the expected output.
func (v variant) build(t *testing.T) (start func(t *testing.T, example, endpoint string) *process) {
	dir := newModule(t, "endpoint_test.go", "package concurrency_test\nimport \"os\"\nvar endpoint = os.Getenv(\"ENDPOINT\")\n")
	for name, text := range v {
		text = strings.ReplaceAll(text, `"`+address+`"`, "endpoint")
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
	}
	run(t, dir, "go", "test", "-mod=mod", "-vet=off", "-ldflags=-s -w", "-c", "-o", "examples.exe", ".")

	path := filepath.Join(dir, "examples.exe")
	runnable := strings.Fields(run(t, dir, path, "-test.list=."))
	return func(t *testing.T, example, endpoint string) *process {
		require.Contains(t, runnable, example)
		t.Setenv("ENDPOINT", endpoint)
		return startProcess(t, path, "-test.run=^"+example+"$")
	}
}
