//go:build check

package install

import (
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestMakeModule_TakesAPathWithASpace(t *testing.T) {
	dir := t.TempDir()
	zsh.paste(t, root, `make module VERSION= TO="$dir/our modules"`, "dir="+dir)
	require.FileExists(t, filepath.Join(dir, "our modules/example.com/etcd/concurrency/@v/list"))
}
