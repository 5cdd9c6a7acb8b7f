package player

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"example.com/etcd/concurrency/internal/tests/robustness/overlay"
)

// simulation is the package whose test binary is the player.
const simulation = "example.com/etcd/concurrency/internal/tests/robustness/sim"

// The name of a player's file says how it was built.
const (
	exactFile = "player"
	plainFile = "plain-player"
)

// Player is a player that has been built.
type Player struct {
	Plain bool // it was built without the overlay, so its seeds don't replay

	path string // absolute
}

// Source says what a player is built from. The zero value is the simulation as it is.
type Source struct {
	Package string            // in place of the simulation
	Replace map[string]string // files to compile in place of others, by the paths of those
	Cover   []string          // packages whose statements are counted, see [Job.Coverage]
}

// Build builds a player in dir. If the overlay doesn't fit the toolchain, it writes one line about that to warnings,
// and builds a plain player.
func Build(ctx context.Context, dir string, s Source, warnings io.Writer) (Player, error) {
	c, misfit := exactCompiler(ctx, dir)
	if ctx.Err() != nil {
		return Player{}, ctx.Err()
	}

	file := exactFile
	if misfit != nil {
		fmt.Fprintf(warnings, "Seeds won't replay, and have no clusters or pauses: %v. "+
			"Put an installed Go 1.27 first on PATH, or adapt internal/tests/robustness/overlay.\n", misfit)
		c, file = compiler{dir: dir, replace: map[string]string{}}, plainFile
	}
	maps.Copy(c.replace, s.Replace)

	args := []string{"-c", "-vet=off", "-ldflags=-w", "-o", filepath.Join(dir, file)}
	if len(s.Cover) > 0 {
		args = append(args, "-coverpkg", strings.Join(s.Cover, ","))
	}
	args = append(args, cmp.Or(s.Package, simulation))
	if out, err := c.run(ctx, "test", args...); err != nil {
		return Player{}, fmt.Errorf("the player does not build: %w\n%s", err, out)
	}
	return Open(dir)
}

// Open returns the player that [Build] has left in dir.
func Open(dir string) (Player, error) {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return Player{}, err
	}

	for _, file := range []string{exactFile, plainFile} {
		path := filepath.Join(dir, file)
		if _, err := os.Stat(path); err == nil {
			return Player{Plain: file == plainFile, path: path}, nil
		}
	}
	return Player{}, fmt.Errorf("there is no player in %s", dir)
}

// compiler is the go command with the settings for one kind of player.
type compiler struct {
	dir     string // for the list of replaced files
	replace map[string]string
	flags   []string
	env     []string
}

// exactCompiler returns a compiler with the overlay, or says in one line why the overlay doesn't fit.
func exactCompiler(ctx context.Context, dir string) (compiler, error) {
	replace, err := overlay.Write(filepath.Join(dir, "overlay"))
	if err != nil {
		return compiler{}, err
	}
	c := compiler{
		dir:     dir,
		replace: replace,
		flags:   []string{"-trimpath"}, // the program must not depend on where the checkout is
		env: []string{
			"GOFLAGS=-buildvcs=false", // nor on the caller's flags
			"CGO_ENABLED=0",           // cgo starts threads
		},
	}

	// Building only the edited packages tells a misfit from a mistake in the project's own code.
	var edited []string
	for original := range replace {
		edited = append(edited, filepath.Dir(original))
	}
	if out, err := c.run(ctx, "build", edited...); err != nil {
		return compiler{}, fmt.Errorf("the overlay does not compile: %s", cmp.Or(firstError(out), err.Error()))
	}
	return c, nil
}

// run runs a subcommand of go, and returns its output.
func (c compiler) run(ctx context.Context, subcommand string, args ...string) (string, error) {
	content, err := json.Marshal(struct{ Replace map[string]string }{c.replace})
	if err != nil {
		return "", err
	}
	list := filepath.Join(c.dir, "player.json")
	if err := os.WriteFile(list, content, 0o600); err != nil {
		return "", err
	}

	cmd := exec.CommandContext(ctx, "go", slices.Concat([]string{subcommand, "-overlay", list}, c.flags, args)...)
	cmd.Env = append(os.Environ(), c.env...)
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// firstError returns the first line of the go command's output that is not the heading of a package.
func firstError(out string) string {
	for line := range strings.Lines(out) {
		if !strings.HasPrefix(line, "#") {
			return strings.TrimSpace(line)
		}
	}
	return ""
}
