//go:build check

package install

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// machine stands for the reader's: it has a checkout, a Git server, a folder for modules, and its own
// configuration and caches.
type machine struct {
	checkout, modules string
	server, gitconfig string // the folder of git.corp.example, and the configuration that says so
	pages             string // the folder with the pages that the reader follows
	env               []string
}

func newMachine(t *testing.T) *machine {
	dir := t.TempDir()
	m := &machine{checkout: filepath.Join(dir, "checkout"), modules: filepath.Join(dir, "modules"), pages: root, env: os.Environ()}
	settings, err := exec.CommandContext(t.Context(), "go", "env", "GOMODCACHE", "GOPROXY").Output()
	require.NoError(t, err)
	cache, proxy, _ := strings.Cut(strings.TrimSpace(string(settings)), "\n")
	// Other modules come from this machine's cache, where their checksums have been verified. With -trimpath,
	// they are compiled once and not for every folder. `go env -w` changes goenv.
	goenv := filepath.Join(dir, "goenv")
	require.NoError(t, os.WriteFile(goenv, []byte(
		"GOPROXY=file://"+cache+"/cache/download,"+proxy+"\nGOPRIVATE="+private+"\nGOSUMDB=off\n"), 0o600))
	m.server, m.gitconfig = filepath.Join(dir, "server"), filepath.Join(dir, "gitconfig")
	require.NoError(t, os.WriteFile(m.gitconfig, []byte(
		"[url \"file://"+m.server+"/\"]\n\tinsteadOf = https://git.corp.example/\n"), 0o600))
	for _, name := range []string{"GOPROXY", "GOSUMDB", "GOPRIVATE", "GONOPROXY", "GONOSUMDB", "MAKEFLAGS"} {
		m.env = append(m.env, name+"=")
	}
	m.env = append(m.env, "GOENV="+goenv, "GOMODCACHE="+filepath.Join(dir, "cache"), "GOWORK=off",
		"GOFLAGS=-modcacherw -trimpath", "GIT_CONFIG_GLOBAL="+m.gitconfig, "GIT_ALLOW_PROTOCOL=file:https")
	repository := filepath.Join(m.server, "infra/concurrency.git")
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
	text := readSection(t, m.pages, "docs/install.md", section)
	text = strings.NewReplacer("/path/to/checkout", m.checkout, "$HOME/goproxy", m.modules).Replace(text)
	for _, match := range regexp.MustCompile(`(?m)^(?:In|Then, in) (the checkout|your module|any folder)\b.*:\n\n((?:    .*\n)+)`).
		FindAllStringSubmatch(text, -1) {
		blocks = append(blocks, block{match[1] == "the checkout", match[2]})
	}
	require.NotEmpty(t, blocks)
	return blocks
}

// readPage returns a page without its comments, as the reader sees it.
func readPage(t *testing.T, dir, name string) string {
	page, err := os.ReadFile(filepath.Join(dir, name))
	require.NoError(t, err)
	return regexp.MustCompile(`(?ms)^<!--.*?-->\n`).ReplaceAllString(string(page), "")
}

// readSection returns the text below a heading of a page.
func readSection(t *testing.T, dir, name, heading string) string {
	_, text, found := strings.Cut(readPage(t, dir, name), "\n## "+heading+"\n")
	require.True(t, found, "%s has no section %q", name, heading)
	text, _, _ = strings.Cut(text, "\n## ")
	return text
}
