package main

import (
	"maps"
	"strings"
	"testing"
)

// repository returns files with the module path. Those with sorted lists have it first or last.
func repository(module string) files {
	list := func(ours, other string) string {
		if module > "m.example" {
			ours, other = other, ours
		}
		return "(\n\t" + ours + "\n\t" + other + "\n)\n"
	}
	imports := "import " + list(`"`+module+`/failover"`, `"m.example/client"`)
	return files{
		"go.mod":          "module " + module + "\n",
		"adapters/go.mod": "module " + module + "/adapters\n\nrequire " + list(module+" v0.0.0", "m.example/client v1.0.0"),
		"a.go":            "// See [" + module + ".Mutex].\npackage a\n\n" + imports,
		"guide.md":        "```go\npackage main\n\n" + imports + "\nfunc main() {\n```\n",
		"script.sh":       "m=" + module + " && go get " + module + "@latest " + module + "/adapters\n",
		"others.txt":      "a.example/locksmith a.example/locks-2 data.example/locks www.a.example/locks\n",
		"unformatted.go":  "package   a\n",
	}
}

func TestRename_ThereAndBack(t *testing.T) {
	const first = "a.example/locks"
	for _, other := range []string{
		"z.example/Team/etcd-locks.git",
		"a.example/locks/next",
		"a.example/locks2",
		"a.example/lock",
		"m.example/client2",
	} {
		t.Run(other, func(t *testing.T) {
			all := repository(first)
			for _, to := range []string{other, first} {
				changed, err := rename(all, to)
				if err != nil {
					t.Fatal(err)
				}
				maps.Copy(all, changed)
				for name, want := range repository(to) {
					if all[name] != want {
						t.Errorf("as %s, %s is\n%s\nwant\n%s", to, name, all[name], want)
					}
				}
			}
		})
	}
}

func TestRename_RejectsAPath(t *testing.T) {
	for to, want := range map[string]string{
		"":                             "empty string",
		"locks":                        "missing dot",
		"https://z.example/locks":      "malformed module path",
		"Z.example/locks":              "invalid char 'Z'",
		"z.example/locks/":             "trailing slash",
		"z.example/locks@v1.0.0":       "invalid char '@'",
		"z.example/my locks":           "invalid char ' '",
		"z.example/locks/v1":           "invalid version",
		"z.example/locks/v2":           "major version",
		"z.example/internal/locks":     `element "internal"`,
		"z.example/vendor/locks":       `element "vendor"`,
		"a.example/locks":              "already",
		"m.example":                    "dependency m.example/client",
		"m.example/client":             "dependency m.example/client",
		"m.example/client/concurrency": "dependency m.example/client",
	} {
		if _, err := rename(repository("a.example/locks"), to); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("renaming to %q: %v; want an error with %q", to, err, want)
		}
	}
}

func TestRename_ReplacesPassages(t *testing.T) {
	const (
		page = "# Title\n<!-- placeholder -->\nNot yet.\n<!-- published\nRun\n\n    go get a.example/locks $1\n-->\n" +
			"Always.\n<!-- placeholder -->\nGone.\n<!-- published\n-->\n"
		want = "# Title\nRun\n\n    go get z.example/locks $1\nAlways.\n"
	)
	changed, err := rename(files{"go.mod": "module a.example/locks\n", "page.md": page}, "z.example/locks")
	if got := changed["page.md"]; got != want || err != nil {
		t.Errorf("the page is %q, %v; want %q", got, err, want)
	}
}

func TestRename_NamesABrokenFile(t *testing.T) {
	for name, text := range map[string]string{
		"no-end.md":         "<!-- placeholder -->\n<!-- published\n",
		"no-beginning.md":   "<!-- published\n-->\n",
		"no-replacement.md": "<!-- placeholder -->\nText.\n<!-- placeholder -->\n<!-- published\n-->\n",
		"syntax.go":         `import "a.example/locks`,
	} {
		_, err := rename(files{"go.mod": "module a.example/locks\n", name: text}, "z.example/locks")
		if err == nil || !strings.HasPrefix(err.Error(), name+": ") {
			t.Errorf("with %s: %v; want an error with its name", name, err)
		}
	}
}
