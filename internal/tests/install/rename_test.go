//go:build check

package install

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestMakeRename_RefusesAndChangesNothing(t *testing.T) {
	clone := t.TempDir()
	bash.paste(t, root, `git clone -q . "$clone"`, "clone="+clone)
	require.NoError(t, os.WriteFile(filepath.Join(clone, "notes.txt"), nil, 0o600))
	for path, want := range map[string]string{
		"":                          "usage: make rename MODULE=path",
		"new.example/my locks":      "invalid char ' '",
		"new.example/locks$x":       "invalid char '$'",
		"new.example/$(error make)": "invalid char '$'",
		"new.example/Kim's":         `invalid char '\''`,
		"new.example/`true`":        "invalid char '`'",
		"new.example/locks":         "commit or stash these files first:\n?? notes.txt",
	} {
		out, err := exec.CommandContext(t.Context(), "make", "-C", clone, "rename", "MODULE="+path).CombinedOutput()
		require.Error(t, err, path)
		require.Contains(t, string(out), want)
	}
	bash.paste(t, clone, "git diff --quiet")
}
