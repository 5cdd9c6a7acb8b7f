// Package stub is a player that needs only the standard library.
package stub

import (
	"fmt"
	"math/rand/v2"
	"os"
	"runtime"
	"testing"
	"time"
)

// TestWorld does what the input says.
func TestWorld(t *testing.T) {
	input, err := os.ReadFile("input")
	if err != nil {
		t.Fatal(err)
	}

	switch string(input) {
	case "describe":
		describe()
	case "testify":
		if err := os.WriteFile("evidence/statement", input, 0o600); err != nil {
			t.Fatal(err)
		}
	case "panic":
		panic("on purpose")
	case "sleep":
		<-time.After(time.Hour)
	case "spin":
		for {
		}
	}
}

// describe prints what differs between ordinary processes.
func describe() {
	folder, _ := os.Getwd()
	program, _ := os.Executable()
	fmt.Println(program, os.Args, os.Environ(), folder, os.TempDir(), rand.Uint64())

	if dir, err := os.Open("/proc/self/fd"); err == nil { // as etcd does
		fmt.Println(dir.Readdirnames(-1))
	}

	var stats runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&stats)
	fmt.Println(stats.Mallocs, stats.HeapObjects)

	byAddress := map[*int]bool{}
	for i := range 20 {
		byAddress[&i] = true
	}
	for address := range byAddress {
		fmt.Println(address, *address)
	}
}
