package main

import (
	"context"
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
	detect := func(test string) error {
		m.detectors = []detector{{"test", "internal/tools/mutants " + test}}
		return newPrograms(t.Context(), dir, []mutant{m}).detect(t.Context(), m.name, m.detectors[0])
	}
	require.NoError(t, detect("TestApply"))
	require.ErrorContains(t, detect("TestParseRefuses"), "not noticed")

	t.Setenv("GOTMPDIR", filepath.Join(dir, "missing")) // TestApply needs a temporary folder
	require.ErrorContains(t, detect("TestApply"), "fails without a mutant")
}

func TestJudge_AnInterruptIsNoCatch(t *testing.T) {
	ctx, interrupt := context.WithCancel(t.Context())
	interrupt()

	err := judge(ctx, "burglar", detector{"test", "house TestEnter"}, outcome{err: ctx.Err()}, outcome{})

	require.ErrorIs(t, err, context.Canceled)
}

func TestMutantNeedsATestThatMakeTestRuns(t *testing.T) {
	dir := t.TempDir()
	for name, text := range map[string]string{
		"door_test.go": "package house\nfunc TestEnter() {}\n",
		"roof_test.go": "//go:build check\n\npackage house\nfunc TestRoof() {}\n",
	} {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
	}
	check := func(d detector) error { return mutant{detectors: []detector{d}}.testsExist() }

	require.NoError(t, check(detector{"test", dir + " TestEnter"}))
	require.ErrorContains(t, check(detector{"test", dir + " TestRoof"}), "no test that make test runs")
	require.ErrorContains(t, check(detector{"world", "any"}), "names no test")
}
