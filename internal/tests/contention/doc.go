// Package contention compares transactions that conflict with upstream's, on a real server in virtual time.
//
// A row says what the transactions do, who runs them, and on what server (rows_test.go). Each library plays
// it under four loads (loads_test.go) with three seeds, and the same rules judge the averages of all rows (rules_test.go).
// A mix is several rows on the same clients and keys (mixes_test.go). The rules judge each of them on its own.
//
// Without flags, the test plays a fixed sample. These commands print the figures of all rows, of some, and of all with
// other arrivals and other combinations:
//
//	go test ./internal/tests/contention -v -all
//	go test ./internal/tests/contention -v -all -run /bank
//	go test ./internal/tests/contention -v -all -seed 2
package contention
