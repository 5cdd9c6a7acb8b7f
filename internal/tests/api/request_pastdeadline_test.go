package api_test

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// neverEnding is a context that a program has detached by hand, and that has kept its deadline.
type neverEnding struct {
	context.Context
	deadline time.Time
}

func (c neverEnding) Deadline() (time.Time, bool) { return c.deadline, true }

func outliving(timeout time.Duration) context.Context {
	return neverEnding{context.Background(), time.Now().Add(timeout)}
}

// eachConnectedLock is [eachLock] with a gRPC connection, because only that refuses a past deadline.
func eachConnectedLock(t *testing.T, test func(t *testing.T, l *lockTest)) {
	for _, k := range allKinds {
		t.Run(k.name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T) {
				l := &lockTest{name: "lock", kind: k, outside: client(t)}
				l.client, _ = countingClient(t, connectionConfig(t))
				if k.wrapped {
					counted(t, l.client)
				}
				test(t, l)
			})
		})
	}
}

func TestPastDeadline_LocksWork(t *testing.T) {
	t.Parallel()
	eachConnectedLock(t, func(t *testing.T, l *lockTest) {
		ctx := outliving(0)
		s, h := l.kind.open(t, l.client, l.name, concurrency.WithContext(ctx), concurrency.WithTTL(shortTTL))
		require.NoError(t, within(t, time.Second, func() error { return h.take(ctx) }))
		survives(t, s, 2)
		require.NoError(t, within(t, time.Second, func() error { return h.giveBack(ctx) }))
		l.waitKeys(t, 0)
	})
}

func TestPastDeadline_PassesDuringTheWait(t *testing.T) {
	t.Parallel()
	eachConnectedLock(t, func(t *testing.T, l *lockTest) {
		_, h := l.kind.open(t, l.client, l.name)
		opponent := l.heldByOpponent(t)
		call := startBlocked(t, outliving(time.Second), func(ctx context.Context) error {
			return h.during(ctx, func(context.Context) error { return nil })
		})
		time.Sleep(5 * time.Second)

		require.NoError(t, opponent.giveBack(t.Context()))
		require.NoError(t, promptly(t, call))
		l.waitKeys(t, 0)
	})
}

func TestPastDeadline_OtherCallsReturn(t *testing.T) {
	t.Parallel()
	inVirtualTime(t, func(t *testing.T) {
		c, _ := countingClient(t, connectionConfig(t))
		ctx, s := outliving(0), session(t, c)
		barrier, double := concurrency.NewBarrier(c, "barrier"), concurrency.NewDoubleBarrier(s, "double", 1)
		e := concurrency.NewElection(s, "election")
		require.NoError(t, e.Campaign(t.Context(), ""))

		for _, step := range []struct {
			name  string
			works bool
			call  func() error
		}{
			{"Wait", true, func() error { return barrier.Wait(ctx) }},
			{"Hold", false, func() error { return barrier.Hold(ctx) }},
			{"Enter", true, func() error { return double.Enter(ctx) }},
			{"Leave", true, func() error { return double.Leave(ctx) }},
			{"Proclaim", false, func() error { return e.Proclaim(ctx, "") }},
			{"Leader", false, func() error { _, err := e.Leader(ctx); return err }},
			{"Inspect", false, func() error { _, err := concurrency.Inspect(ctx, c, "election"); return err }},
			{"RunLeader", true, func() error {
				return concurrency.RunLeader(ctx, c, "job", "", func(context.Context) error { return nil })
			}},
			{"CloseContext", true, func() error { return s.CloseContext(ctx) }},
		} {
			err := within(t, 10*time.Second, step.call)
			require.Equal(t, step.works, err == nil, "%s: %v", step.name, err)
		}
	})
}

func TestPastDeadline_OfTheClientStopsNoRenewal(t *testing.T) {
	t.Parallel()
	inVirtualTime(t, func(t *testing.T) {
		cfg := connectionConfig(t)
		cfg.Context = outliving(time.Second)
		c, _ := countingClient(t, cfg)
		time.Sleep(2 * time.Second)

		survives(t, session(t, c, concurrency.WithTTL(shortTTL)), 2)
	})
}

func TestPastDeadline_TimeoutsStillApplyInAnOutage(t *testing.T) {
	t.Parallel()
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, c, network := remote(b)
		ctx, ttl := outliving(0), concurrency.WithTTL(shortTTL)
		s, locks := session(t, c, ttl), concurrency.NewLocks(c, ttl)
		defer locks.Close(t.Context())
		m := concurrency.NewMutex(s, "mutex")
		require.NoError(t, m.Lock(ctx))

		network.Stall(5 * time.Minute)
		for _, call := range []func() error{
			func() error { return m.Unlock(ctx) },
			func() error { return s.CloseContext(ctx) },
			func() error { return locks.Do(ctx, "lock", noWork, concurrency.MaxWait(time.Second)) },
		} {
			_ = within(t, (shortTTL+2)*time.Second, call)
		}
	})
}

func TestPastDeadline_TransactionOnABusyKeyFailsAndDelaysNobody(t *testing.T) {
	t.Parallel()
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		const latency = 20 * time.Millisecond
		t := b.T()
		c, _ := countingClient(t, connectionTo(b, func(
			ctx context.Context, req any, _ *grpc.UnaryServerInfo, serve grpc.UnaryHandler,
		) (any, error) {
			time.Sleep(latency)
			return serve(ctx, req)
		}))

		var stopped atomic.Bool
		var others sync.WaitGroup
		defer others.Wait()
		defer stopped.Store(true)
		for range 4 {
			others.Go(func() {
				for !stopped.Load() {
					began := time.Now()
					assert.NoError(t, incrementInTurn(t.Context(), c))
					assert.Less(t, time.Since(began), 20*latency)
				}
			})
		}
		time.Sleep(time.Second)

		err := within(t, 10*time.Second, func() error { return incrementInTurn(outliving(0), c) })
		require.ErrorIs(t, err, context.DeadlineExceeded)
	})
}

// incrementInTurn runs a transaction with so few attempts that it does not race.
func incrementInTurn(ctx context.Context, c *clientv3.Client) error {
	apply := func(stm concurrency.STM) error { increment(stm, "n"); return nil }
	_, err := concurrency.NewSTM(c, apply, concurrency.WithAbortContext(ctx), concurrency.WithMaxAttempts(32))
	return err
}

func TestPastDeadline_DelaysNoTransactionThatOnlyReads(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c, _ := countingClient(t, connectionConfig(t))
		require.NoError(t, within(t, 500*time.Millisecond, func() error {
			_, err := concurrency.NewSTM(c, func(stm concurrency.STM) error {
				stm.Get("key")
				return nil
			}, concurrency.WithAbortContext(outliving(0)), concurrency.WithIsolation(concurrency.RepeatableReads))
			return err
		}))
	})
}
