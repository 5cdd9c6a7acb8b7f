// Package testsize marks the tests that go test -short leaves out. It is apart from etcdtest, so that a package can
// use it without linking a server.
package testsize

import "testing"

// Large skips the test under -short. It is for models, comparisons with upstream, and tests that take about a second of
// processor time or wait for several. In api and failover, such a test gets the race detector only from make race-large.
func Large(tb testing.TB) {
	tb.Helper()
	if testing.Short() {
		tb.Skip("too large for -short") //nolint:forbidigo // a run without -short has the test
	}
}
