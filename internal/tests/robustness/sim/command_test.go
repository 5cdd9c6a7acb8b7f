package sim

import (
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency/internal/tests/library"
)

// The binary of the tests is also the program that plays worlds, because a bubble needs a test.
func TestMain(m *testing.M) {
	if len(os.Args) > 1 && os.Args[1] == "play" {
		os.Exit(Command(os.Args[2:], os.Stdout, os.Stderr))
	}
	os.Exit(m.Run())
}

// TestWorld plays the world that Command asks for, or a short one.
func TestWorld(t *testing.T) {
	if seed, o, evidence, ok := Given(); ok {
		require.NoError(t, Play(t, seed, o, evidence).Send(os.Stdout))
		return
	}
	r := Play(t, 1, Options{Library: library.Here, World: "any", Length: time.Minute}, "")
	assert.NotEmpty(t, r.Operations)
	assert.NotEmpty(t, r.Faults)
	assert.Greater(t, r.Lasted, time.Minute)
	assert.Empty(t, r.Violations)
}

func TestCommandRefuses(t *testing.T) {
	for flags, complaint := range map[string]string{
		"-hours many":                 `HOURS is "many"`,
		"-hours -1":                   `HOURS is "-1"`,
		"-hours 0":                    `HOURS is "0"`,
		"-hours NaN":                  `HOURS is "NaN"`,
		"-seed x7":                    `SEED is "x7"`,
		"-seed -7":                    `SEED is "-7"`,
		"-upstream yes":               `UPSTREAM is "yes"`,
		"-upstream 1 -world contexts": "upstream's package can't play",
		"-world sea":                  `no world is named "sea"`,
		"more":                        `"more" is no flag`,
	} {
		var out, errs strings.Builder
		assert.Equal(t, 2, Command(strings.Fields(flags), &out, &errs), flags)
		assert.Contains(t, errs.String(), complaint)
		assert.Empty(t, out.String())
	}
}
