//go:build check

package clients

import (
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"example.com/etcd/concurrency"
)

// The package warns only once in a process, but the loggers of the other tests are silent, and don't count.
func TestPrivateFields_CauseNoWarning(t *testing.T) {
	core, warnings := observer.New(zap.WarnLevel)
	c, err := clientv3.New(clientv3.Config{Endpoints: []string{freeURL(t)}, Logger: zap.New(core)})
	require.NoError(t, err)
	defer c.Close()

	concurrency.NewLocks(c)
	require.Empty(t, warnings.All())
}
