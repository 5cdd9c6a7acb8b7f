// Package bench contains the benchmarks behind docs/benchmarks.md. scripts/bench.sh runs them.
//
// The name of a benchmark consists of key=value pairs, as benchstat expects, and ends with the
// library. Benchmarks that differ only in the library take turns, in random order. Servers
// run in child processes, so that the CPU time and memory of this process are the client's.
//
// An iteration of a throughput benchmark is not one operation but all that start within -window.
// Ramping up b.N would leave most of a thousand goroutines without work. The comparison with
// ZooKeeper and Redis needs the build tag peers.
package bench
