//go:build check

package install

import (
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestMakeModule_TakesAPathWithASpace(t *testing.T) {
	dir := t.TempDir()
	zsh.paste(t, root, `make module VERSION= TO="$dir/our modules"`, "dir="+dir)
	require.FileExists(t, filepath.Join(dir, "our modules", escape("example.com/etcd/concurrency"), "@v/list"))
}

// escape spells a module path as proxies and the module cache do.
func escape(path string) string {
	return strings.ToLower(regexp.MustCompile(`[A-Z]`).ReplaceAllString(path, "!$0"))
}
