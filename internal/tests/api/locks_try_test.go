package api_test

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/clientkind"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// runTries runs a test, in virtual time, with a process whose session is open and 10 ms away.
func runTries(t *testing.T, test func(t *testing.T, s *service, p *process)) {
	runService(t, func(t *testing.T, s *service) {
		p := s.process("process")
		p.network.SetRoundTrip(virtual.RoundTrip{Min: 10 * time.Millisecond, Max: 10 * time.Millisecond})
		require.NoError(t, p.try(t))
		p.sent()
		test(t, s, p)
	})
}

func (p *process) try(t *testing.T, opts ...concurrency.LockOption) error {
	return p.Do(t.Context(), "lock", noWork, append(opts, concurrency.MaxWait(0))...)
}

func TestTry_ManyShareAnAnswerAndWriteNothing(t *testing.T) {
	runTries(t, func(t *testing.T, s *service, p *process) {
		held := mustAcquire(t, s.Locks, "lock")
		together(500, func(int) { assert.ErrorIs(t, p.try(t), concurrency.ErrLocked) })
		_, requests := p.sent()
		require.Equal(t, clientkind.Pick(2, 500), requests)
		resp, err := s.outside.Get(t.Context(), "lock")
		require.NoError(t, err)
		require.Equal(t, held.Token(), resp.Header.Revision)
	})
}

func TestTry_AfterOwnRelease(t *testing.T) {
	runTries(t, func(t *testing.T, _ *service, p *process) {
		for range 5 {
			held := mustAcquire(t, p.Locks, "lock", concurrency.MaxWait(0))
			require.NoError(t, held.Release(cancelled()))
		}
	})
}

func TestTry_AfterOwnTimeout(t *testing.T) {
	runTries(t, func(t *testing.T, _ *service, p *process) {
		for _, opts := range [][]concurrency.LockOption{nil, {concurrency.Shared()}, {concurrency.Permits(1)}} {
			ctx, cancel := context.WithTimeout(t.Context(), 7*time.Millisecond)
			require.ErrorIs(t, p.Do(ctx, "lock", noWork, opts...), context.DeadlineExceeded)
			cancel()
			require.NoError(t, p.try(t))
		}
	})
}

func TestLocks_SimultaneousTriesGetNoMorePermitsThanThereAre(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		const permits = 2
		mustAcquire(t, s.Locks, "lock", concurrency.Permits(permits))
		var all []*process
		for i := range 4 {
			all = append(all, s.process(fmt.Sprint("process", i)))
		}

		var holders atomic.Int64
		together(len(all), func(i int) {
			err := all[i].Do(t.Context(), "lock", func(context.Context, *concurrency.Held) error {
				holders.Add(1)
				s.Sleep(time.Second)
				return nil
			}, concurrency.Permits(permits), concurrency.MaxWait(0))
			if err != nil {
				assert.ErrorIs(t, err, concurrency.ErrLocked)
			}
		})
		require.EqualValues(t, permits-1, holders.Load())
		require.Len(t, etcdtest.Keys(t, s.outside, "lock/"), 1)
	})
}
