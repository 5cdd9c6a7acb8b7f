// Package overlay changes Go's runtime for the one program that plays the simulation, so that a seed always plays the
// same run. It writes edited copies of a few files of the standard library, for the flag -overlay of the go command. The
// installed Go stays as it is, and the code under test knows nothing of this.
//
// Under the overlay, a program has one thread and draws the same random numbers each time. Its real clock stands still, so
// no timer ever fires outside a bubble of [testing/synctest]. Inside a bubble, time also moves while goroutines wait for a
// mutex. The hooks of this package let the program replace the network, and hold up goroutines.
//
// A map whose keys are pointers is still ordered by their addresses. So two runs are the same only if they allocate the
// same, which takes the same program, arguments and environment.
package overlay

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// Write puts the edited files into dir, and returns their paths by those of the originals. If the overlay doesn't fit the
// toolchain of the go command, the error says why.
func Write(dir string) (replace map[string]string, err error) {
	src, err := standardLibrary()
	if err != nil {
		return nil, err
	}
	texts, err := edited(src)
	if err != nil {
		return nil, err
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return nil, err
	}

	replace = map[string]string{}
	for file, text := range texts {
		path := filepath.Join(dir, strings.ReplaceAll(file, "/", "_")+".txt")
		if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
			return nil, err
		}
		replace[filepath.Join(src, file)] = path
	}
	return replace, nil
}

// standardLibrary returns the folder with the sources of the standard library.
func standardLibrary() (string, error) {
	out, err := exec.Command("go", "env", "GOROOT", "GOMODCACHE").Output()
	if err != nil {
		return "", fmt.Errorf("go env: %w", err)
	}

	root, cache, _ := strings.Cut(strings.TrimSpace(string(out)), "\n")
	if strings.HasPrefix(root, cache+string(filepath.Separator)) {
		return "", fmt.Errorf("the go command allows no overlay of a toolchain that it has downloaded, as %s is", root)
	}
	return filepath.Join(root, "src"), nil
}

// edited returns the texts of all files of the overlay, by their paths below src.
func edited(src string) (map[string]string, error) {
	texts := map[string]string{"sync/overlay.go": syncHooks, "net/overlay.go": netHooks}
	for _, e := range edits {
		text, seen := texts[e.file]
		if !seen {
			original, err := os.ReadFile(filepath.Join(src, e.file))
			if err != nil {
				return nil, err
			}
			text = string(original)
		}

		if n := strings.Count(text, e.old); n != 1 {
			return nil, fmt.Errorf("%s has %q %d times instead of once", e.file, e.old, n)
		}
		texts[e.file] = strings.Replace(text, e.old, e.new, 1)
	}
	return texts, nil
}
