//go:build check

package sim

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// simulate runs the command, which has to end with the status.
func simulate(t *testing.T, status int, flags string) (out, errs string) {
	var stdout, stderr strings.Builder
	require.Equal(t, status, Command(strings.Fields(flags), &stdout, &stderr), "%s%s", &stdout, &stderr)
	return stdout.String(), stderr.String()
}

func checksumIn(t *testing.T, out string) uint64 {
	match := regexp.MustCompile(`(?m)^checksum ([0-9a-f]{16})$`).FindStringSubmatch(out)
	require.NotNil(t, match, out)
	sum, err := strconv.ParseUint(match[1], 16, 64)
	require.NoError(t, err)
	return sum
}

// It plays upstream's package, so that there are violations to replay.
func TestCommand_SeedsPlayAloneAsInABatch(t *testing.T) {
	const common = "-upstream 1 -world locks "
	moreThanOne := NewPlan(100, Options{Library: libraryOf(true), World: "locks"}).Length.Hours() + 0.0001
	batch, _ := simulate(t, exitPassed, fmt.Sprint(common, "-seed 100 -hours ", moreThanOne))
	assert.Contains(t, batch, "make virtual SEED=100 HOURS=0.0001 WORLD='locks' UPSTREAM=1\n")

	t.Setenv("TMPDIR", t.TempDir())
	first, _ := simulate(t, exitPassed, common+"-seed 100 -hours 0.0001")
	second, _ := simulate(t, exitPassed, common+"-seed 101 -hours 0.0001")
	assert.Equal(t, checksumIn(t, batch), checksumIn(t, first)+checksumIn(t, second))
}

// feignDownloadedToolchain puts a go command on PATH that reports a GOROOT below GOMODCACHE.
func feignDownloadedToolchain(t *testing.T) {
	const script = `#!/bin/sh
[ "$1" = env ] || exec '%s' "$@"
echo /modules/toolchain
echo /modules
`
	installed, err := exec.LookPath("go")
	require.NoError(t, err)

	dir := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(dir, "go"), fmt.Appendf(nil, script, installed), 0o700))
	t.Setenv("PATH", dir+string(filepath.ListSeparator)+os.Getenv("PATH"))
}

func TestCommand_WithoutTheOverlay(t *testing.T) {
	feignDownloadedToolchain(t)

	out, errs := simulate(t, exitPassed, "-seed 1 -hours 0.0001 -world calm")
	assert.Contains(t, out, "in 1 runs")
	assert.Regexp(t, `^Seeds won't replay.*\n$`, errs)

	_, errs = simulate(t, exitUnable, "-world cluster")
	assert.Contains(t, errs, "needs the overlay")

	_, errs = simulate(t, exitUnable, "-replay 1")
	assert.Contains(t, errs, "only with the overlay")
}
