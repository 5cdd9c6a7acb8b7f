package lease

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	v3 "go.etcd.io/etcd/client/v3"
)

// revoking also confirms revocations.
type revoking struct{ granting }

func (*revoking) Revoke(context.Context, v3.LeaseID) (*v3.LeaseRevokeResponse, error) {
	return &v3.LeaseRevokeResponse{}, nil
}

// Work that outlasts Close could delete a key with which another client continues. Work that starts while Close waits
// could make the WaitGroup panic.
func TestClose_NoWorkRunsAfterwards(t *testing.T) {
	for name, closeLease := range map[string]func(*testing.T, *Lease){
		"the lease is revoked":       func(t *testing.T, l *Lease) { require.NoError(t, l.CloseAndRevoke(t.Context())) },
		"the lease may be handed on": func(_ *testing.T, l *Lease) { l.Disclose(); l.CloseAndLetExpire(0) },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				client := v3.NewCtxClient(t.Context())
				client.Lease = &revoking{}
				l, err := OpenDefault(client)
				require.NoError(t, err)

				var stopped atomic.Bool
				done := l.Go(func(ctx context.Context) {
					<-ctx.Done()
					time.Sleep(time.Millisecond)
					stopped.Store(true)
				})
				defer func() { <-done }()
				closeLease(t, l)
				require.True(t, stopped.Load(), "work is still running")

				<-l.Go(func(context.Context) { t.Error("work has started") })
			})
		})
	}
}
