//go:build check

// Package install follows docs/install.md and docs/migration.md. `make installation` runs it.
package install

import (
	"os"
	"os/exec"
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
	for _, section := range []string{"From a checkout", "From a Git server", "From a module proxy"} {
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
	for _, version := range []string{"v3.5.36", "v3.6.17"} {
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

// machine stands for the reader's: it has a checkout, a Git server, a folder for modules, and its own
// configuration and caches.
type machine struct {
	checkout, modules string
	env               []string
}

func newMachine(t *testing.T) *machine {
	dir := t.TempDir()
	m := &machine{checkout: filepath.Join(dir, "checkout"), modules: filepath.Join(dir, "modules"), env: os.Environ()}
	settings, err := exec.CommandContext(t.Context(), "go", "env", "GOMODCACHE", "GOPROXY").Output()
	require.NoError(t, err)
	cache, proxy, _ := strings.Cut(strings.TrimSpace(string(settings)), "\n")
	// Other modules come from this machine's cache, where their checksums have been verified. With -trimpath,
	// they are compiled once and not for every folder. `go env -w` changes goenv.
	goenv := filepath.Join(dir, "goenv")
	require.NoError(t, os.WriteFile(goenv, []byte(
		"GOPROXY=file://"+cache+"/cache/download,"+proxy+"\nGOPRIVATE="+private+"\nGOSUMDB=off\nGOFLAGS=-modcacherw -trimpath\n"), 0o600))
	gitconfig := filepath.Join(dir, "gitconfig")
	require.NoError(t, os.WriteFile(gitconfig, []byte(
		"[url \"file://"+dir+"/server/\"]\n\tinsteadOf = https://git.corp.example/\n"), 0o600))
	for _, name := range []string{"GOPROXY", "GOSUMDB", "GOFLAGS", "GOPRIVATE", "GONOPROXY", "GONOSUMDB", "MAKEFLAGS"} {
		m.env = append(m.env, name+"=")
	}
	m.env = append(m.env, "GOENV="+goenv, "GOMODCACHE="+filepath.Join(dir, "cache"), "GOWORK=off",
		"GIT_CONFIG_GLOBAL="+gitconfig, "GIT_ALLOW_PROTOCOL=file:https")
	repository := filepath.Join(dir, "server/infra/concurrency.git")
	m.run(t, root, "git clone -q --bare . "+repository+" && git clone -q . "+m.checkout)
	m.run(t, repository, "git update-ref refs/heads/main HEAD && git symbolic-ref HEAD refs/heads/main")
	return m
}

// run runs a shell script in the folder.
func (m *machine) run(t *testing.T, dir, script string) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "bash", "-euc", script)
	cmd.Dir, cmd.Env = dir, m.env
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s\n%s", script, out)
}

// follow runs the commands of a section for the module in the folder.
func (m *machine) follow(t *testing.T, dir, section string) {
	t.Helper()
	for _, block := range m.commands(t, section) {
		if block.inCheckout {
			m.run(t, m.checkout, block.script)
		} else {
			m.run(t, dir, block.script)
		}
	}
}

// block is a block of commands on the page.
type block struct {
	inCheckout bool // and not in the reader's module
	script     string
}

// commands returns the blocks of a section that say where to run them, with the paths of this machine.
func (m *machine) commands(t *testing.T, section string) (blocks []block) {
	page, err := os.ReadFile(filepath.Join(root, "docs/install.md"))
	require.NoError(t, err)
	_, text, found := strings.Cut(string(page), "\n## "+section+"\n")
	require.True(t, found)
	text, _, _ = strings.Cut(text, "\n## ")
	text = strings.NewReplacer("/path/to/checkout", m.checkout, "$HOME/goproxy", m.modules).Replace(text)
	for _, match := range regexp.MustCompile(`(?m)^In (the checkout|your module|any folder)\b.*:\n\n((?:    .*\n)+)`).
		FindAllStringSubmatch(text, -1) {
		blocks = append(blocks, block{match[1] == "the checkout", match[2]})
	}
	require.NotEmpty(t, blocks)
	return blocks
}
