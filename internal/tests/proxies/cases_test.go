//go:build check

package proxies

import (
	"cmp"
	"os"
	"sync"
	"testing"
)

const members = 3

// eachCase runs a subtest for each proxy and fault.
func eachCase(t *testing.T, test func(*testing.T, proxy, fault)) {
	// An embedded member can't be frozen.
	t.Setenv("ETCD_BINARY", cmp.Or(os.Getenv("ETCD_BINARY"), "etcd"))

	// The cases mostly wait, and t.Parallel would run only one for each core.
	var cases sync.WaitGroup
	for _, p := range proxies {
		for _, f := range faults {
			cases.Go(func() {
				t.Run(p.name+"/"+f.name, func(t *testing.T) { test(t, p, f) })
			})
		}
	}
	cases.Wait()
}
