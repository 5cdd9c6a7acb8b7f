//go:build check

package clients

import (
	"context"
	"runtime"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency"
)

// In client 3.5, SetEndpoints and auto-sync write to the client's configuration. The race detector decides this test.
func TestSetEndpoints_WhileTheClientIsFirstUsed(t *testing.T) {
	eachClient(t, func(t *testing.T, f fixture) {
		ctx, stop := context.WithCancel(f.ctx)
		var syncing sync.WaitGroup
		defer syncing.Wait()
		defer stop()
		syncing.Go(func() {
			for ctx.Err() == nil {
				f.client.SetEndpoints(f.server.clientURL)
				runtime.Gosched()
			}
		})
		locks := concurrency.NewLocks(f.client)
		require.NoError(t, locks.Do(f.ctx, "lock", func(context.Context, *concurrency.Held) error { return nil }))
		require.NoError(t, locks.Close(f.ctx))
	})
}
