package docs

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/concurrencytest"
)

func openSession(ctx context.Context, client *clientv3.Client) (*concurrency.Session, error) {
	parent, cancel := context.WithCancel(context.WithoutCancel(ctx))
	stop := context.AfterFunc(ctx, cancel)
	ttl, margin := concurrency.WithTTL(30), concurrency.WithSafetyMargin(5*time.Second)
	session, err := concurrency.NewSession(client, ttl, margin, concurrency.WithContext(parent))
	if inTime := stop(); !inTime {
		return nil, ctx.Err() // a session that has just been opened has ended with parent
	}
	return session, err
}

func TestOpenSession_LimitsOnlyTheWait(t *testing.T) {
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		client, network := etcd.Client()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		s, err := openSession(ctx, client)
		require.NoError(t, err)
		time.Sleep(2 * time.Minute)
		require.NoError(t, s.Health())
		require.NoError(t, s.Close())

		network.Stall(time.Hour)
		began := time.Now()
		ctx, cancel = context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		_, err = openSession(ctx, client)
		require.Equal(t, context.DeadlineExceeded, err)
		require.Equal(t, time.Minute, time.Since(began))
	})
}
