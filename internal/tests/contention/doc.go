// Package contention compares transactions that conflict with upstream's, on a real server in virtual time.
//
// A row says what the transactions do, who runs them, and on what server (rows_test.go). Each library plays
// it under four loads (loads_test.go), and the same rules judge all rows (rules_test.go).
//
//	go test ./internal/tests/contention                       a fixed sample
//	go test ./internal/tests/contention -v -all               all rows, with their figures
//	go test ./internal/tests/contention -v -all -run /bank    some of them
//	go test ./internal/tests/contention -v -all -seed 2       other arrivals, and other combinations
package contention
