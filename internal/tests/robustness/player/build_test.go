//go:build check

package player

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// useOtherToolchain sets GOROOT to a folder that is like the installed Go, but has the text in a file of the package net.
func useOtherToolchain(t *testing.T, file, text string) (root string) {
	out, err := exec.Command("go", "env", "GOROOT").Output()
	require.NoError(t, err)
	installed := strings.TrimSpace(string(out))

	root = filepath.Join(t.TempDir(), "go")
	mirror(t, installed, root, "src")
	mirror(t, filepath.Join(installed, "src"), filepath.Join(root, "src"), "net")
	mirror(t, filepath.Join(installed, "src/net"), filepath.Join(root, "src/net"), file)
	require.NoError(t, os.WriteFile(filepath.Join(root, "src/net", file), []byte(text), 0o600))
	t.Setenv("GOROOT", root)
	return root
}

// assertFallsBack asserts that a plain player is built and works, and that one line gives the reason.
func assertFallsBack(t *testing.T, reason string) {
	p, warnings := buildStub(t)
	assert.True(t, p.Plain)
	assert.Contains(t, warnings, reason)
	assert.Contains(t, warnings, "first on PATH")
	assert.Equal(t, 1, strings.Count(warnings, "\n"), warnings)
	assert.Contains(t, run(t, p, "describe", generous).Output, "PASS")
}

func TestBuild_EditDoesNotApply(t *testing.T) {
	useOtherToolchain(t, "dial.go", "package net\n")
	assertFallsBack(t, "net/dial.go has")
}

func TestBuild_EditDoesNotCompile(t *testing.T) {
	useOtherToolchain(t, "clash.go", "package net\n\nvar overlayDial int\n")
	assertFallsBack(t, "does not compile")
}

func TestBuild_DownloadedToolchain(t *testing.T) {
	root := useOtherToolchain(t, "empty.go", "package net\n")
	t.Setenv("GOMODCACHE", filepath.Dir(root))
	assertFallsBack(t, "has downloaded")
}

func TestBuild_OwnMistakeIsNoMisfit(t *testing.T) {
	enterModule(t, "package stub\n\nvar _ = missing\n")
	var warnings strings.Builder
	_, err := Build(t.Context(), t.TempDir(), Source{Package: "stub"}, &warnings)
	assert.ErrorContains(t, err, "undefined: missing")
	assert.Empty(t, warnings.String())
}
