package lease

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency/internal/etcdtest"
)

func TestEnd_WhoeverSeesCtxCanceledFindsTheLeaseLost(t *testing.T) {
	l, err := OpenDefault(etcdtest.New(t).Client(t))
	require.NoError(t, err)

	// The end is held up after it has canceled Ctx, as by many derived contexts.
	looked := make(chan struct{})
	setLost := l.setLost
	l.setLost = func(cause error) {
		select {
		case <-looked:
		case <-time.After(100 * time.Millisecond): // the test is rightly waiting for the end
		}
		setLost(cause)
	}
	closing := etcdtest.Go(func() error { return l.CloseAndRevoke(t.Context()) })

	<-l.Ctx().Done()
	err = l.Err()
	close(looked)
	require.NoError(t, closing.Wait(t))
	require.Equal(t, ErrSessionExpired, err)
}
