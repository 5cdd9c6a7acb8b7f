package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestUpdatePage(t *testing.T) {
	o := options{loads: loads}
	storm := event{name: "storm", title: "A storm"}
	var failing, calm record
	failing.add(call{err: errGuard})
	failing.add(call{acquired: true, err: errGuard})
	failing.add(call{acquired: true})
	for range 3 {
		calm.add(call{acquired: true})
	}
	rows := []row{
		{event: storm, load: loads[0], subject: subject{title: "a hut"}, result: failing.snapshot(), leftovers: leftovers{1, 4}},
		{event: storm, load: loads[0], subject: subject{title: "a house"}, result: calm.snapshot()},
		{event: storm, load: loads[1], subject: subject{title: "a hut"}, result: calm.snapshot()},
	}
	update := func(page string) (string, error) {
		path := filepath.Join(t.TempDir(), "page.md")
		require.NoError(t, os.WriteFile(path, []byte(page), 0o600))
		updateErr := updatePage(path, o, rows)
		updated, err := os.ReadFile(path)
		require.NoError(t, err)
		return string(updated), updateErr
	}

	const foreign = "<!-- table Call ops/s -->\nkept\n<!-- end -->\n"
	page, err := update(foreign + "<!-- drill -->\nold\n<!-- end -->\n" + foreign)
	require.NoError(t, err)
	require.Equal(t, 2, strings.Count(page, foreign))
	require.NotContains(t, page, "\nold\n")
	require.Contains(t, page, "| locks left held | taken late |\n")
	require.Regexp(t, `\| A storm \| a hut \| 2 \|.* \| 1 \| 4 \|\n`, page)
	require.Equal(t, 1, strings.Count(page, "a hut"), "only the first load")

	const broken = "<!-- drill -->\nold\n" + foreign
	page, err = update(broken)
	require.ErrorContains(t, err, "has no end")
	require.Equal(t, broken, page)
}
