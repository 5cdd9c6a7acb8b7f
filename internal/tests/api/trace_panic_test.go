package api_test

import (
	"context"
	"runtime"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
)

// eachFailure runs a test with each way in which work can fail. recovered is what its caller has to recover.
func eachFailure(t *testing.T, test func(t *testing.T, work func(context.Context) error, recovered error)) {
	t.Run("error", func(t *testing.T) { test(t, func(context.Context) error { return errWork }, nil) })
	t.Run("panic", func(t *testing.T) { test(t, func(context.Context) error { panic(errWork) }, errWork) })
	t.Run("Goexit", func(t *testing.T) { test(t, func(context.Context) error { runtime.Goexit(); return nil }, nil) })
}

// supervised runs call on a goroutine of its own, and returns the error with which it has panicked, if any.
func supervised(call func()) (recovered error) {
	var running sync.WaitGroup
	running.Go(func() {
		defer func() { recovered, _ = recover().(error) }()
		call()
	})
	running.Wait()
	return recovered
}

// requireOneFailure requires that a candidate has resigned, and has then reported one failure.
func requireOneFailure(t *testing.T, r *record) {
	t.Helper()
	require.Equal(t, []string{"Released", "Finished"}, r.names())
	require.Error(t, r.one(t, "Finished").line.Err)
}

func TestFailedWork_RunLeaderReportsItOnce(t *testing.T) {
	t.Parallel()
	eachFailure(t, func(t *testing.T, work func(context.Context) error, recovered error) {
		inVirtualTime(t, func(t *testing.T) {
			c := client(t)
			r, trace := ends()
			require.Equal(t, recovered, supervised(func() { concurrency.RunLeader(t.Context(), c, "job", "", work, trace) }))

			etcdtest.Settle()
			requireOneFailure(t, r)
		})
	})
}

func TestFailedWork_DoAndLeadReportItOnce(t *testing.T) {
	t.Parallel()
	eachFailure(t, func(t *testing.T, work func(context.Context) error, recovered error) {
		eachLock(t, allKinds, func(t *testing.T, l *lockTest, _ holder) {
			r, trace := ends()
			_, h := l.kind.open(t, l.client, l.name, trace)
			require.Equal(t, recovered, supervised(func() { h.during(t.Context(), work) }))

			etcdtest.Settle()
			if l.kind.name == electionKind.name {
				requireOneFailure(t, r)
			} else {
				require.Equal(t, []string{"Released"}, r.names())
			}
		})
	})
}
