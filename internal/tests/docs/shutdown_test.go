package docs

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/concurrencytest"
	"example.com/etcd/concurrency/internal/etcdtest"
)

func resignAtEnd(ctx context.Context, e *concurrency.Election) {
	if ctx.Err() != nil {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second)
		defer cancel()
		_ = e.Resign(ctx) // if this fails too, the key can stay until the lease ends
	}
}

func TestResignAtEnd_WhileEtcdIsAway(t *testing.T) {
	require.Greater(t, handOverAtSIGTERM(t, func(context.Context, *concurrency.Election) {}), 25*time.Second)
	require.Less(t, handOverAtSIGTERM(t, resignAtEnd), 6*time.Second)
}

// handOverAtSIGTERM returns how long nobody leads if etcd is away for a few seconds just when the leader shuts down.
func handOverAtSIGTERM(t *testing.T, deferred func(context.Context, *concurrency.Election)) (vacancy time.Duration) {
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		client, _ := etcd.Client()
		ctx, signal := context.WithCancel(t.Context())
		defer signal()
		leader := etcdtest.Go(func() error {
			defer client.Close()
			return concurrency.RunLeader(ctx, client, "name", "", func(ctx context.Context, e *concurrency.Election) error {
				defer deferred(ctx, e)
				<-ctx.Done()
				return nil
			}, concurrency.WithTTL(30))
		})
		etcdtest.Settle()
		other, _ := etcd.Client()
		standby := etcdtest.Go(func() error {
			return concurrency.RunLeader(t.Context(), other, "name", "", func(context.Context) error { return nil })
		})
		etcdtest.Settle()

		began := time.Now()
		time.AfterFunc(time.Millisecond, signal)
		etcd.Restart(time.Second)
		require.Equal(t, context.Canceled, leader.Wait(t))
		require.NoError(t, standby.Wait(t))
		vacancy = time.Since(began)
	})
	return vacancy
}

// Work that resigns makes RunLeader campaign again, so work that is simply done must not.
func TestResignAtEnd_LetsFinishedWorkEndRunLeader(t *testing.T) {
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		client, _ := etcd.Client()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		require.NoError(t, concurrency.RunLeader(ctx, client, "name", "", func(ctx context.Context, e *concurrency.Election) error {
			defer resignAtEnd(ctx, e)
			time.Sleep(time.Second)
			return nil
		}))
	})
}
