//go:build check

package released

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// takeCurrentPath gives the version today's module path, which differs after `make rename`. Otherwise its examples
// would import another package, and its types would all count as changed.
func (r *release) takeCurrentPath(t *testing.T) {
	current := modulePath(t, r.root)
	require.NoError(t, filepath.WalkDir(r.dir, func(file string, entry fs.DirEntry, err error) error {
		if err != nil || filepath.Ext(file) != ".go" && entry.Name() != "go.mod" {
			return err
		}
		data, err := os.ReadFile(file)
		if err != nil {
			return err
		}
		return os.WriteFile(file, changePath(data, r.module, current), 0o600)
	}))
	r.module = current
}

var moduleLine = regexp.MustCompile(`(?m)^module (\S+)$`)

// modulePath returns the path of the module in the folder.
func modulePath(t *testing.T, dir string) string {
	gomod, err := os.ReadFile(filepath.Join(dir, "go.mod"))
	require.NoError(t, err)
	match := moduleLine.FindSubmatch(gomod)
	require.NotNil(t, match, "%s/go.mod names no module", dir)
	return string(match[1])
}

// changePath replaces a module's path in the imports of a Go file, or in its go.mod.
func changePath(file []byte, from, to string) []byte {
	return []byte(strings.NewReplacer(
		`"`+from+`"`, `"`+to+`"`,
		`"`+from+`/`, `"`+to+`/`,
		"module "+from+"\n", "module "+to+"\n",
	).Replace(string(file)))
}
