// Package twins checks that a program written for upstream is no worse off with this package, whatever its client.
//
// A program is a few processes that serve calls with a lock, an election or a transaction (programs_test.go). A run takes
// all programs through one condition, such as an outage (conditions_test.go), with one kind of client (clients_test.go)
// and one package. It has a real server in virtual time to itself (run_test.go), and counts how the calls end
// (process_test.go), what the clients send (gateway_test.go), and what is left afterwards. A cell is one program under
// one condition with one kind of client. It fails if one of its figures is worse than upstream's (verdict_test.go).
//
// These commands play a sample, all cells, and one column with its figures:
//
//	go test ./internal/tests/twins
//	go test ./internal/tests/twins -all
//	go test ./internal/tests/twins -all -v -run /outage/wrapper
//
// The suite checks neither exclusion nor speed, and etcd has only one member.
//
// # The exception
//
// With WithLease, upstream's NewSession sends no request, whereas ours waits until etcd has confirmed the lease. So calls
// of the program "lease" overrun their deadline while etcd is down, which makes ten cells worse: those of the two
// conditions with a downtime. Only that wait is excused, and only up to [condition.longestLeaseWait], which is at most a
// TTL. Every other limit applies to these cells too. They fail if they don't need the exception, so that it can't outlive
// its reason.
package twins
