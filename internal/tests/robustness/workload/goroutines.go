package workload

import (
	"context"
	"fmt"

	"example.com/etcd/concurrency/internal/etcdtest/stackdump"
)

// standingGoroutines bounds what a client with a password keeps until it is closed. Those are two goroutines for each
// stream of renewals, of which it usually has one. After a silence it has up to six, until the next renewal.
const standingGoroutines = 2 * 6

// leftGoroutines describes the goroutines of the package; "" is none. Those of the failover options live as long as the
// client or its streams. They too sleep in the package retry, so that alone does not count.
func (r *Run) leftGoroutines(context.Context) string {
	lasting := []string{"/internal/member.", "/internal/retry.Sleep("}
	all := stackdump.Library(lasting...)
	others := stackdump.Library(append(lasting, "/internal/keepalive.(*Renewals).open", "/internal/keepalive.(*Renewals).run")...)

	allowed := 0
	if r.Operator.Username != "" {
		allowed = (len(r.Nodes) + 1) * standingGoroutines // the operator has sessions too
	}
	if len(others) > 0 || len(all) > allowed {
		return fmt.Sprint(len(all), " goroutines of the package")
	}
	return ""
}
