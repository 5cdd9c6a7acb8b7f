package tenants

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// The holders release while their audits wait for the client's turn.
func TestAudits_EndWithTheirCall(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t := b.T()
		var requests atomic.Int64
		s := troubled(b, "shared", func(_ context.Context, tenant string, _ bool, send func() error) error {
			if tenant == "red" {
				requests.Add(1)
			}
			return send()
		})
		s.Client().Username = "shop"
		hold := func(tenant string, i int) *concurrency.Mutex {
			m := concurrency.NewMutex(s, fmt.Sprint(name, i))
			require.NoError(t, m.Lock(as(tenant)))
			require.NoError(t, m.Ctx().Err())
			return m
		}
		hold("blue", 0) // keeps the stream open
		var holders []*concurrency.Mutex
		for i := range 100 {
			holders = append(holders, hold("red", i))
		}
		time.Sleep(5 * time.Second)

		for requests.Store(0); requests.Load() == 0; { // until the periodic audit begins
			time.Sleep(time.Millisecond)
		}
		for _, m := range holders {
			require.NoError(t, m.Unlock(as("red")))
		}
		time.Sleep(time.Millisecond)
		requests.Store(0)
		time.Sleep(time.Minute)
		require.Zero(t, requests.Load())
	})
}
