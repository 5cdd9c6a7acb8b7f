// Package git runs Git.
package git

import (
	"fmt"
	"os"
	"os/exec"
)

// Output runs a command in the repository, and returns its standard output. Its messages go to standard error.
func Output(repository string, args ...string) (string, error) {
	cmd := exec.Command("git", append([]string{"-C", repository}, args...)...)
	cmd.Stderr = os.Stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("%v: %w", cmd, err)
	}
	return string(out), nil
}
