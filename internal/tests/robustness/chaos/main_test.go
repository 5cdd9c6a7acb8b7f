package main

import (
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The child is this program again, which is the binary of the test here.
func TestMain(m *testing.M) {
	if os.Getenv(childEnv) != "" {
		main()
		return
	}
	os.Exit(m.Run())
}

func TestParse(t *testing.T) {
	o, err := parse(strings.Fields("-duration 5s -seed 7 -upstream -fail-fast -evidence here"))
	require.NoError(t, err)
	assert.Equal(t, 5*time.Second, o.duration)
	assert.Equal(t, uint64(7), o.seed)
	assert.Equal(t, "here", o.evidence)
	assert.Equal(t, "upstream", o.subject.Name)
	assert.True(t, o.failFast)
}

func TestParseRefuses(t *testing.T) {
	for flags, complaint := range map[string]string{
		"-duration 5ms": "too short",
		"-slack 0":      "never busy",
		"more":          "no flag",
	} {
		_, err := parse(strings.Fields(flags))
		assert.ErrorContains(t, err, complaint, flags)
	}
}

// A short round with tokens passes, and the child takes part in it.
func TestRound(t *testing.T) {
	var out strings.Builder
	err := play(t.Context(), []string{"-duration", "5s", "-seed", "1", "-slack", "20s", "-evidence", t.TempDir()}, &out)
	require.NoError(t, err, out.String())
	for _, op := range []string{"Lock", "Campaign", "append", "Enter", "guarded write"} {
		assert.Contains(t, out.String(), "| "+op+" |")
	}
}
