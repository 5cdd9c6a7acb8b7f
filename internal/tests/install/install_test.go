//go:build check

// Package install follows docs/install.md and docs/migration.md. `make installation` runs it, except for the
// rehearsal of a release, which is `make rehearsal`. It reads the edited page, but installs the last commit.
//
// A command of docs/install.md is run if it is in an indented block without blank lines, after a single line such as
// "In your module:", "In any folder:" or "Then, in the checkout:". A new section needs a case in TestInstall.
package install

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"example.com/etcd/concurrency/internal/etcdtest"
)

func TestMain(m *testing.M) {
	etcdtest.UnsetEtcdctlVariables()
	goleak.VerifyTestMain(m, etcdtest.IgnoreServer()...)
}

const (
	root    = "../../.."
	private = "private.example" // in the reader's GOPRIVATE from the start
)

// TestInstall runs the commands of each section of the page in a new module outside the checkout, and then
// the first program of README.md. It installs what is committed.
func TestInstall(t *testing.T) {
	readme, err := os.ReadFile(filepath.Join(root, "README.md"))
	require.NoError(t, err)
	program := regexp.MustCompile("(?ms)^```go\n(package main\n.*?)^```$").FindSubmatch(readme)
	require.NotNil(t, program)
	server := etcdtest.New(t)
	endpoint := strings.TrimPrefix(server.Endpoint(0), "http://")
	require.Contains(t, string(program[1]), "localhost:2379")
	source := strings.ReplaceAll(string(program[1]), "localhost:2379", endpoint)

	m := newMachine(t)
	sections := []string{"From a checkout", "From a Git server", "From a module proxy"}
	if strings.Contains(readPage(t, root, "docs/install.md"), "\n## With go get\n") { // the module has its final path
		// The folder of modules stands in for the public proxy in all later steps.
		sections = []string{"From a checkout", "From a module proxy", "With go get"}
	}
	for _, section := range sections {
		t.Run(section, func(t *testing.T) {
			dir := t.TempDir()
			require.NoError(t, os.WriteFile(filepath.Join(dir, "main.go"), []byte(source), 0o600))
			m.run(t, dir, "go mod init try")
			// As in the guide, the program imports the adapters before the first step.
			require.NoError(t, os.WriteFile(filepath.Join(dir, "adapter.go"), []byte(importsAdapter), 0o600))
			m.follow(t, dir, section)
			before := revision(t, server)
			m.run(t, dir, "go run .")
			require.Greater(t, revision(t, server), before, "the program has used the server")
			const needsAdapters = "go list -m all | grep '/adapters '"
			m.run(t, dir, needsAdapters)
			m.run(t, dir, "rm adapter.go && go mod tidy && go build . && ! "+needsAdapters)
			m.run(t, dir, "go env GOPRIVATE | grep "+private+" && go env GONOSUMDB | grep "+private)
			m.follow(t, dir, "Checking your versions")
		})
	}
	for _, version := range []string{"v3.5.37", "v3.6.18"} {
		t.Run("Keeping an embedded server "+version, func(t *testing.T) {
			dir := t.TempDir()
			require.NoError(t, os.WriteFile(filepath.Join(dir, "embed.go"), []byte(importsServer), 0o600))
			m.run(t, dir, "go mod init try && go get go.etcd.io/etcd/server/v3@"+version+" && go mod tidy && go mod vendor")
			require.NoError(t, os.WriteFile(filepath.Join(dir, "main.go"), []byte(source), 0o600))
			m.follow(t, dir, "Keeping an embedded server")
			m.run(t, dir, "go mod vendor && grep '=> go.etcd.io/etcd/server/v3 "+version+"' go.mod && go run .")
			m.follow(t, dir, "Checking your versions")
		})
		t.Run("Keeping client "+version, func(t *testing.T) {
			dir := t.TempDir()
			m.run(t, dir, "go mod init try && go get go.etcd.io/etcd/client/v3@"+version)
			require.NoError(t, os.WriteFile(filepath.Join(dir, "main.go"), []byte(source), 0o600))
			m.follow(t, dir, "Keeping client 3.5 or 3.6")
			m.follow(t, dir, "Checking your versions")
			m.run(t, dir, "grep '=> go.etcd.io/etcd/client/v3 "+version+"' go.mod")
		})
	}
	for _, section := range []string{"Keeping client 3.5 or 3.6", "Keeping an embedded server"} {
		t.Run(section+" leaves the user's replacements", func(t *testing.T) {
			dir := t.TempDir()
			m.run(t, dir, "go mod init try && go get go.etcd.io/etcd/server/v3@v3.6.18")
			replaced := []string{"go.etcd.io/etcd/client/v3", "go.etcd.io/etcd/client/pkg/v3"}
			for _, path := range replaced {
				m.run(t, dir, "go mod edit -replace "+path+"="+path+"@v3.5.37")
			}

			m.run(t, dir, m.commands(t, section)[0].script)
			m.run(t, dir, "grep '=> go.etcd.io/etcd/api/v3 v3.6.18' go.mod")
			for _, path := range replaced {
				m.run(t, dir, "grep '=> "+path+" v3.5.37' go.mod")
			}
		})
	}
	t.Run("The command", func(t *testing.T) {
		bin := t.TempDir()
		for _, block := range m.commands(t, "The command") {
			m.run(t, t.TempDir(), "export GOBIN="+bin+"\n"+block.script)
		}
		m.run(t, bin, "./etcdlocks -endpoints "+endpoint+" name")
		m.run(t, bin, "GOBIN="+bin+" go install example.com/etcd/concurrency/cmd/etcdlocks@latest")
	})
}

// importsAdapter makes the program depend on the module of the adapters.
const importsAdapter = `package main

import (
	_ "example.com/etcd/concurrency/adapters/otellocks"
	_ "example.com/etcd/concurrency/adapters/promlocks"
)
`

const importsServer = `package main

import _ "go.etcd.io/etcd/server/v3/embed"
`

func revision(t *testing.T, server *etcdtest.Cluster) int64 {
	resp, err := server.Client(t).Get(t.Context(), "key")
	require.NoError(t, err)
	return resp.Header.Revision
}
