package failover_test

import (
	"flag"
	"strings"
	"testing"

	"go.uber.org/goleak"

	"example.com/etcd/concurrency/internal/etcdtest"
)

func TestMain(m *testing.M) {
	flag.Parse()
	etcdtest.Economize()
	// The example needs a server at localhost:2379. internal/tests/docs starts one and runs it.
	skip := flag.Lookup("test.skip").Value
	skip.Set(strings.TrimPrefix(skip.String()+"|^Example", "|"))
	goleak.VerifyTestMain(m, etcdtest.IgnoreServer()...)
}
