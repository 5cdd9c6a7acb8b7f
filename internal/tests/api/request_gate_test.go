package api_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// These tests are about many calls of one client that fail together. internal/tests/twins measures their load for each kind of call.

const crowd = 200

// inCrowd makes many calls at once, and returns a function that waits for them.
func inCrowd(call func(i int)) (wait func()) {
	var calls sync.WaitGroup
	for i := range crowd {
		calls.Go(func() { call(i) })
	}
	return calls.Wait
}

func readInTransaction(ctx context.Context, c *clientv3.Client) error {
	_, err := concurrency.NewSTM(c, func(stm concurrency.STM) error { stm.Get("key"); return nil }, concurrency.WithAbortContext(ctx))
	return err
}

func TestCrowd_PollsAsOneAndRecoversAtOnce(t *testing.T) {
	t.Parallel()
	for name, call := range map[string]func(ctx context.Context, c *clientv3.Client, i int) error{
		"reads": func(ctx context.Context, c *clientv3.Client, _ int) error { return readInTransaction(ctx, c) },
		"commits": func(_ context.Context, c *clientv3.Client, i int) error {
			_, err := concurrency.NewSTM(c, func(stm concurrency.STM) error { stm.Put(fmt.Sprint(i), ""); return nil })
			return err
		},
		"NewSession": func(_ context.Context, c *clientv3.Client, _ int) error {
			s, err := concurrency.NewSession(c, concurrency.WithTTL(600))
			if err != nil {
				return err
			}
			return s.Close()
		},
	} {
		t.Run(name, func(t *testing.T) {
			virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
				t := b.T()
				c, lost, refusals := leaderless(b, false)
				lost.Store(true)
				wait := inCrowd(func(i int) { assert.NoError(t, call(t.Context(), c, i)) })

				time.Sleep(time.Minute)
				require.Less(t, refusals.Swap(0), int64(8*crowd))
				time.Sleep(50 * time.Second)
				require.Less(t, refusals.Load(), int64(300))

				lost.Store(false)
				require.NoError(t, within(t, time.Second, func() error { wait(); return nil }))
			})
		})
	}
}

// A call that has a limit must not wait for the polls of the others beyond it.
func TestCrowd_GivesUpInTime(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		call  func(context.Context, *concurrency.Session) error
		after time.Duration
		want  error
	}{
		"a transaction's read": {
			func(ctx context.Context, s *concurrency.Session) error { return readInTransaction(ctx, s.Client()) },
			2 * time.Minute, rpctypes.ErrNoLeader,
		},
		"the same if it requires a leader": {
			func(ctx context.Context, s *concurrency.Session) error {
				return readInTransaction(clientv3.WithRequireLeader(ctx), s.Client())
			},
			10 * time.Second, rpctypes.ErrNoLeader,
		},
		"a NewSession that requires a leader": {
			func(ctx context.Context, s *concurrency.Session) error {
				_, err := concurrency.NewSession(s.Client(), concurrency.WithContext(clientv3.WithRequireLeader(ctx)))
				return err
			},
			3 * time.Second, rpctypes.ErrNoLeader,
		},
		"an Observe that requires a leader": {
			func(ctx context.Context, s *concurrency.Session) error {
				<-concurrency.NewElection(s, "job").Observe(clientv3.WithRequireLeader(ctx))
				return nil
			},
			2500 * time.Millisecond, nil,
		},
		"Proclaim": {
			func(ctx context.Context, s *concurrency.Session) error {
				return concurrency.ResumeElection(s, "job/", "job/key", 1).Proclaim(ctx, "")
			},
			12 * time.Second, rpctypes.ErrTimeout,
		},
	} {
		t.Run(name, func(t *testing.T) {
			virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
				t := b.T()
				c, lost, _ := leaderless(b, false)
				s := session(t, c, concurrency.WithTTL(3600)) // so that no renewal succeeds meanwhile
				lost.Store(true)
				defer lost.Store(false)

				began := time.Now()
				inCrowd(func(int) {
					assert.ErrorIs(t, tc.call(t.Context(), s), tc.want)
					assert.InDelta(t, tc.after.Seconds(), time.Since(began).Seconds(), 0.1)
				})()
			})
		})
	}
}

// An outage often ends with another error than the one with which it has lasted.
func TestPatience_CountsEachKindOfErrorApart(t *testing.T) {
	t.Parallel()
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, c, _, faults := interceptedRemote(b)
		faults.Refuse(fault.Get, 1e6, codes.Unavailable, "etcdserver: no leader")
		time.AfterFunc(time.Minute, func() {
			faults.Clear()
			faults.Refuse(fault.Get, 3, codes.Unavailable, "etcdserver: leader changed")
		})

		began := time.Now()
		require.NoError(t, readInTransaction(t.Context(), c))
		require.Greater(t, time.Since(began), time.Minute)
	})
}

func TestCrowd_DelaysNoOtherCallOnItsWayPastABadMember(t *testing.T) {
	t.Parallel()
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, c, _, faults := interceptedRemote(b)
		s := session(t, c, concurrency.WithTTL(3600))
		faults.Refuse(fault.Grant, 1e6, codes.Unavailable, "over quota")
		ctx, cancel := context.WithCancel(t.Context())
		defer inCrowd(func(int) { _, _ = concurrency.NewSession(c, concurrency.WithContext(ctx)) })()
		defer cancel()
		time.Sleep(20 * time.Second)

		faults.Refuse(fault.Txn, 3, codes.Unavailable, "etcdserver: no leader")
		m := concurrency.NewMutex(s, "lock")
		require.NoError(t, within(t, 150*time.Millisecond, func() error { return m.Lock(t.Context()) }))
	})
}
