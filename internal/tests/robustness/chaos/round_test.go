//go:build check

package main

import (
	"os"
	"strings"
	"testing"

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

// A short round with tokens passes, and the child takes part in it.
func TestRound(t *testing.T) {
	var out strings.Builder
	err := play(t.Context(), []string{"-duration", "5s", "-seed", "1", "-slack", "20s", "-evidence", t.TempDir()}, &out)
	require.NoError(t, err, out.String())
	for _, op := range []string{"Lock", "Campaign", "append", "Enter", "guarded write", "SIGTERM"} {
		assert.Contains(t, out.String(), "| "+op+" |")
	}
}
