//go:build check

package install

import (
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

// shell is the command line of an interactive shell that reads none of the user's settings, and exits when a
// command fails.
type shell []string

var (
	bash = shell{"bash", "--norc", "--noediting", "-ie"}
	zsh  = shell{"zsh", "--no-rcs", "-ie"}
)

// paste types the commands into the shell, which runs in the folder.
func (s shell) paste(t *testing.T, dir, commands string, env ...string) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), s[0], s[1:]...)
	cmd.Dir = dir
	cmd.Env = append(append(os.Environ(), "HISTFILE="), env...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // or the shell takes over the developer's terminal
	// A command that waits for input swallows this last line.
	cmd.Stdin = strings.NewReader(commands + "\necho status=$?\n")
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s\n%s", commands, out)
	require.Contains(t, string(out), "status=0", commands)
}
