package virtual_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

func TestClientWithContext_WorksUntilClose(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t := b.T()
		configured, cancel := context.WithCancel(t.Context())
		client, network := b.ClientWithContext(configured, "client")
		cancel()
		_, err := client.Put(t.Context(), "key", "after the cancellation")
		require.NoError(t, err)

		network.Stall(time.Minute)
		begin := b.Now()
		time.AfterFunc(time.Second, func() { client.Close() })
		for _, value := range []string{"during Close", "after Close"} {
			_, err = client.Put(t.Context(), "key", value)
			require.Equal(t, codes.Canceled, status.Code(err), value)
		}
		require.Less(t, b.Now()-begin, time.Minute, "the calls have waited for the end of the stall")
		b.Sleep(time.Minute) // for the request that is under way
	})
}
