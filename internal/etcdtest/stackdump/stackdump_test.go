package stackdump_test

import (
	"context"
	"reflect"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/failover"
	"example.com/etcd/concurrency/internal/etcdtest/stackdump"
	"example.com/etcd/concurrency/internal/retry"
)

func TestLibrary(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		go retry.Sleep(ctx, time.Hour)
		synctest.Wait()
		assert.Len(t, stackdump.Library(), 1)
		assert.Empty(t, stackdump.Library("/internal/retry."))

		cancel()
		synctest.Wait()
		assert.Empty(t, stackdump.Library())
	})
}

func TestInLibrary(t *testing.T) {
	name := func(f any) string { return runtime.FuncForPC(reflect.ValueOf(f).Pointer()).Name() }
	for function, want := range map[string]bool{
		name(concurrency.NewSession):           true,
		name(failover.DialOptions):             true,
		name(retry.Sleep):                      true,
		stackdump.Module + "/internal/new.Run": true,
		stackdump.Module + "_test.Example":     false,
		name(stackdump.All):                    false,
		name(clientv3.New):                     false,
	} {
		assert.Equal(t, want, stackdump.InLibrary(function), function)
	}
}
