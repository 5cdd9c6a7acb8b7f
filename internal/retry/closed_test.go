package retry

import (
	"context"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	v3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/testsize"
)

// The client's interceptor retries on a closed connection for 2.5 s, whichever API sends the request.
func TestLikeClient_SendsOnceOnAClosedClient(t *testing.T) {
	testsize.Large(t)
	t.Parallel()
	client := etcdtest.New(t).Client(t)
	c := NewClient(client)
	require.NoError(t, client.Close())
	var sends atomic.Int32
	_, err := c.likeClient(t.Context(), c.KV(), client.KV, false, func(ctx context.Context, kv v3.KV) (*v3.GetResponse, error) {
		sends.Add(1)
		return kv.Get(ctx, "key")
	})
	require.ErrorContains(t, err, "the client connection is closing")
	require.EqualValues(t, 1, sends.Load())
}
