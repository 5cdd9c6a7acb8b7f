// Command simulate plays the worlds of internal/tests/robustness/sim, for make virtual and make replay. It runs anywhere in
// the root module, and -help lists its flags.
package main

import (
	"os"

	"example.com/etcd/concurrency/internal/tests/robustness/sim"
)

func main() {
	os.Exit(sim.Command(os.Args[1:], os.Stdout, os.Stderr))
}
