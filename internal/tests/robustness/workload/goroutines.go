package workload

import (
	"context"
	"fmt"

	"example.com/etcd/concurrency/internal/etcdtest/stackdump"
)

// leftGoroutines describes the goroutines of the package; "" is none. Those of the failover options live as long as the
// client or its streams. They too sleep in the package retry, so that alone does not count.
func leftGoroutines(context.Context) string {
	if left := stackdump.Library("/internal/member.", "/internal/retry.Sleep("); len(left) > 0 {
		return fmt.Sprint(len(left), " goroutines of the package")
	}
	return ""
}
