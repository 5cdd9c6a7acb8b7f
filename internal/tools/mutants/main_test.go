package main

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency/internal/etcdtest/testsize"
)

const house = `package house

type door[T any] struct{ open, locked bool }

// enter opens the door.
func (d *door[T]) enter() bool {
	if d.locked {
		return false
	}
	d.open = true
	return d.open
}

func full(n int) bool { return n >= 4 }
`

const mutants = `# comments and empty lines are ignored

mutant: burglar
rule: a locked door stays closed
in: DIR door.enter
-	if d.locked { return false }
+	if false { return false }
test: DIR TestEnter

mutant: crowd
rule: four are enough
in: DIR full
- n >= 4
+ n > 4
test: DIR TestFull
world: any
`

func TestApply(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(dir, "house.go"), []byte(house), 0o600))
	all, err := parse(mutants)
	require.NoError(t, err)
	require.Len(t, all, 2)
	require.Equal(t, []detector{{"test", "DIR TestFull"}, {"world", "any"}}, all[1].detectors)
	for i, want := range []string{"if false { return false }", "return n > 4 "} {
		all[i].folder = dir
		v, err := all[i].apply()
		require.NoError(t, err)
		assert.Equal(t, filepath.Join(dir, "house.go"), v.path)
		assert.Contains(t, v.code, want)
	}
	for _, wrong := range []mutant{
		{folder: dir, function: "leave", old: "n"},
		{folder: dir, function: "full", old: "m"},
		{folder: dir, function: "full", old: "n"},
	} {
		_, err := wrong.apply()
		assert.Error(t, err)
	}
}

func TestParseRefuses(t *testing.T) {
	for _, wrong := range []string{"rule: none", "mutant: a\nrule: b", "mutant: a\nwhat: b"} {
		_, err := parse(wrong)
		assert.Error(t, err, wrong)
	}
}

func TestRunRefusesToRunNothing(t *testing.T) {
	file := filepath.Join(t.TempDir(), "mutants.txt")
	require.NoError(t, os.WriteFile(file, []byte(mutants), 0o600))
	require.ErrorContains(t, run(t.Context(), file, "burglars", false, 1), "no mutant matches")
}

func TestDetect(t *testing.T) {
	testsize.Large(t)
	t.Chdir("../../..")
	m := mutant{
		name: "no-slack", rule: "white space does not count", folder: "internal/tools/mutants", function: "replace",
		old: "strings.FieldsSeq(old)", new: `strings.SplitSeq(old, "\n")`, detectors: []detector{{"test", "internal/tools/mutants TestApply"}},
	}
	dir := t.TempDir()
	changed, err := overlay([]mutant{m})
	require.NoError(t, err)
	require.NoError(t, build(t.Context(), dir, []mutant{m}, changed))
	require.NoError(t, m.detect(t.Context(), dir, m.detectors[0]))
	other := detector{"test", "internal/tools/mutants TestParseRefuses"}
	require.ErrorContains(t, m.detect(t.Context(), dir, other), "not noticed")
}
