package api_test

import (
	"context"
	"flag"
	"fmt"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/goleak"

	"example.com/etcd/concurrency/internal/etcdtest"
)

func TestMain(m *testing.M) {
	flag.Parse()
	etcdtest.Economize()
	// Most tests wait for a lease or an answer, so more of them can run in parallel than there are processors.
	fuzzing := flag.Lookup("test.fuzz").Value.String() != "" // each worker has a server of its own
	if !fuzzing {
		etcdtest.SetDefaultParallel(12)
	}
	goleak.VerifyTestMain(suite{m}, etcdtest.IgnoreServer()...)
}

// suite runs the tests, and stops the shared server before goleak looks for goroutines.
type suite struct{ *testing.M }

func (s suite) Run() int {
	defer closeShared()
	code := s.M.Run()
	if left := leftovers(); len(left) > 0 {
		fmt.Fprintln(os.Stderr, "left behind:", strings.Join(left, ", "))
		return max(code, 1)
	}
	return code
}

// shared is the cluster returned by [server].
var shared struct {
	sync.Mutex
	cluster *etcdtest.Cluster
}

// server returns a cluster of one member that all tests share, and starts it at the first call. Tests that change the server
// or count its events need one of their own, see [etcdtest.New].
func server(tb testing.TB) *etcdtest.Cluster {
	tb.Helper()
	shared.Lock()
	defer shared.Unlock()
	if shared.cluster == nil {
		c, err := etcdtest.Start()
		require.NoError(tb, err)
		shared.cluster = c
	}
	return shared.cluster
}

func closeShared() {
	if shared.cluster != nil {
		shared.cluster.Close()
	}
}

// leftovers returns the keys with a lease that are left on the shared server after ten seconds, in which cleanups can end.
// Their names contain those of the tests.
func leftovers() (names []string) {
	if shared.cluster == nil {
		return nil
	}
	client, err := shared.cluster.NewClient()
	if err != nil {
		return []string{err.Error()}
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	tick := time.NewTicker(50 * time.Millisecond)
	defer tick.Stop()
	for {
		resp, err := client.Get(ctx, "", clientv3.WithPrefix(), clientv3.WithKeysOnly())
		if err != nil {
			return append(names, err.Error())
		}
		names = nil
		for _, kv := range resp.Kvs {
			if kv.Lease != 0 {
				names = append(names, string(kv.Key))
			}
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return names
		}
		if len(names) == 0 {
			return nil
		}
	}
}
