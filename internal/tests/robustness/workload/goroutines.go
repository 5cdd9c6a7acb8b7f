package workload

import (
	"context"
	"fmt"

	"example.com/etcd/concurrency/internal/etcdtest/stackdump"
)

// leftGoroutines describes the goroutines of the package; "" is none. Those of the failover options live as long as the
// client or its streams. They too sleep in the package retry, so that alone does not count.
func (r *Run) leftGoroutines(context.Context) string {
	lasting := []string{"/internal/member.", "/internal/retry.Sleep("}
	if r.Operator.Username != "" {
		// The standing stream lives as long as the client too.
		lasting = append(lasting, "/internal/keepalive.(*Renewals).open", "/internal/keepalive.(*Renewals).run")
	}

	if left := stackdump.Library(lasting...); len(left) > 0 {
		return fmt.Sprint(len(left), " goroutines of the package")
	}
	return ""
}
