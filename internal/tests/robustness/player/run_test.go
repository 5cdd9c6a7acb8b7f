//go:build check && linux

package player

import (
	"context"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestRun_SameForEveryCaller(t *testing.T) {
	p, warnings := buildStub(t)
	require.Empty(t, warnings)
	want := run(t, p, "describe", generous).Output
	require.Contains(t, want, "PASS")

	t.Run("WithLongerPathsAndOtherVariables", func(t *testing.T) {
		t.Setenv("TMPDIR", t.TempDir())
		t.Setenv("GOGC", "1")
		t.Setenv("GOFLAGS", "-race")
		other, _ := buildStub(t)
		assert.Equal(t, want, run(t, other, "describe", generous).Output)
	})

	t.Run("WithAnInheritedFile", func(t *testing.T) {
		fd, err := syscall.Open(os.DevNull, syscall.O_RDONLY, 0) // os.Open would close it on exec
		require.NoError(t, err)
		defer syscall.Close(fd)
		assert.Equal(t, want, run(t, p, "describe", generous).Output)
	})

	t.Run("WithAnyLimitOnFiles", func(t *testing.T) {
		var original syscall.Rlimit
		require.NoError(t, syscall.Getrlimit(syscall.RLIMIT_NOFILE, &original))
		defer func() { assert.NoError(t, syscall.Setrlimit(syscall.RLIMIT_NOFILE, &original)) }()

		for _, soft := range []uint64{original.Max / 2, original.Max} {
			require.NoError(t, syscall.Setrlimit(syscall.RLIMIT_NOFILE, &syscall.Rlimit{Cur: soft, Max: original.Max}))
			assert.Equal(t, want, run(t, p, "describe", generous).Output, "with a limit of %d", soft)
		}
	})
}

func TestRun_Outcomes(t *testing.T) {
	p, _ := buildStub(t)

	t.Run("Evidence", func(t *testing.T) {
		evidence := filepath.Join(t.TempDir(), "new")
		_, err := p.Run(t.Context(), Job{Input: []byte("testify"), Evidence: evidence, Limits: generous})
		require.NoError(t, err)
		assert.FileExists(t, filepath.Join(evidence, "statement"))
	})

	t.Run("Panic", func(t *testing.T) {
		result := run(t, p, "panic", generous)
		assert.Empty(t, result.Stuck)
		assert.Equal(t, "exit status 2", result.Exit)
		assert.Contains(t, result.Output, "panic: on purpose")
	})

	t.Run("Spin", func(t *testing.T) {
		result := run(t, p, "spin", Limits{Processor: time.Second, Asleep: time.Minute})
		assert.Contains(t, result.Stuck, "processor time")
		assert.Contains(t, result.Output, "stub.TestWorld")
	})

	t.Run("Hang", func(t *testing.T) {
		result := run(t, p, "sleep", Limits{Processor: time.Minute, Asleep: time.Second})
		assert.Contains(t, result.Stuck, "blocked")
		assert.Contains(t, result.Output, "stub.TestWorld")
	})

	t.Run("Interrupt", func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		_, err := p.Run(ctx, Job{Input: []byte("sleep"), Limits: generous})
		assert.Equal(t, ErrInterrupted, err)
	})
}
