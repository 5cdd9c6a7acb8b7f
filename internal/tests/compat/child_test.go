package compat

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"example.com/etcd/concurrency/internal/tests/library"
)

// The environment of a child process: the part that it runs, and the file that it
// writes the result to.
const (
	childPart   = "COMPAT_CHILD"
	childResult = "COMPAT_RESULT"
)

func childName(r row, p *part, lib library.Library, v variant) string {
	return strings.Join([]string{r.id, p.name, lib.Name, v.String()}, "|")
}

// inChild runs a part in a process of its own, and makes an error of what ends it.
func (p *part) inChild(t *testing.T, lib library.Library, v variant, r row) error {
	file := filepath.Join(t.TempDir(), "result")
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^TestChild$", "-test.timeout=60s", fmt.Sprint("-wrapped=", *wrappedPass))
	cmd.Env = append(os.Environ(), childPart+"="+childName(r, p, lib, v), childResult+"="+file)
	out, err := cmd.CombinedOutput()
	failure, readErr := os.ReadFile(file)
	switch {
	case strings.Contains(string(out), "panic: test timed out"): // not the death that a row may expect
		return fmt.Errorf("the process hangs: %s", out)
	case readErr != nil:
		return fmt.Errorf("the process died: %w: %s", err, firstPanic(string(out)))
	case string(failure) != "":
		return errors.New(string(failure))
	case p.upstream == dataRace && strings.Contains(string(out), "WARNING: DATA RACE"):
		return errors.New(dataRace)
	case ours(lib) && err != nil:
		return fmt.Errorf("%w: %s", err, out)
	}
	return nil
}

// firstPanic is the line with which a process says that it dies.
func firstPanic(out string) string {
	for line := range strings.Lines(out) {
		if strings.HasPrefix(line, "panic: ") || strings.HasPrefix(line, "fatal error: ") {
			return strings.TrimSpace(line)
		}
	}
	return out
}

// TestChild is what a child process runs: one part, with one library.
func TestChild(t *testing.T) {
	name := os.Getenv(childPart)
	for _, r := range rows {
		for i := range r.parts {
			p := &r.parts[i]
			for _, lib := range []library.Library{library.Upstream, library.Here} {
				for _, v := range p.variants() {
					if childName(r, p, lib, v) != name {
						continue
					}
					failure := ""
					if err := p.run(newEnv(t, lib, v, p)); err != nil {
						failure = err.Error()
					}
					if err := os.WriteFile(os.Getenv(childResult), []byte(failure), 0o600); err != nil {
						t.Fatal(err)
					}
				}
			}
		}
	}
}
