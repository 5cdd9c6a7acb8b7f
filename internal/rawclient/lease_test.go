package rawclient

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	v3 "go.etcd.io/etcd/client/v3"
)

// stubborn is a Lease that tries again without a pause, as the client's own does while a member refuses.
type stubborn struct {
	v3.Lease

	tries int
}

func (l *stubborn) KeepAliveOnce(ctx context.Context, _ v3.LeaseID) (*v3.LeaseKeepAliveResponse, error) {
	for ctx.Err() == nil {
		l.tries++
	}
	return nil, ctx.Err()
}

func TestALeaseOfTheProgramDoesNotFloodTheServers(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	client, lease := v3.NewCtxClient(ctx), &stubborn{}
	client.Lease = lease
	_, err := New(client).KeepAliveOnce(ctx, 1)
	require.ErrorIs(t, err, context.Canceled)
	require.LessOrEqual(t, lease.tries, 8)
}
