package workload

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
)

type stuckWatcher struct {
	clientv3.Watcher
	freed chan struct{}
}

func (w stuckWatcher) Close() error {
	<-w.freed
	return nil
}

func TestCloseClient_GivesUpOnlyOnAWrappedWatcher(t *testing.T) {
	for wrapped, want := range map[bool]time.Duration{true: time.Minute, false: time.Hour} {
		synctest.Test(t, func(t *testing.T) {
			freed := make(chan struct{})
			time.AfterFunc(time.Hour, func() { close(freed) })
			client := clientv3.NewCtxClient(t.Context())
			client.Watcher = stuckWatcher{freed: freed}

			began := time.Now()
			Setup{WrappedWatcher: wrapped}.closeClient(client)
			waited := time.Since(began)
			<-freed
			require.Equal(t, want, waited)
		})
	}
}
