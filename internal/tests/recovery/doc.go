// Package recovery tests that no mechanism of the library keeps up an overload by its own work.
//
// Calls with a deadline arrive at random, in virtual time, at a server of limited capacity. Their rate is 70% of what
// upstream can take. Then something disturbs them, such as a burst or an outage. One rule judges all runs: a while
// later the failures, the requests and the latency are back at what they were. By default, a selection of the rows is
// played. This plays all, and prints their figures beside upstream's:
//
//	go test -v ./internal/tests/recovery -all -upstream
//
// A new workload is a row in workloads_test.go, and a new disturbance one in disturbances_test.go. The moves of the
// failover options need several members, so their tests are in package failover.
package recovery
