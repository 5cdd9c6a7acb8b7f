package bench

import (
	"flag"
	"log"
	"testing"
	"time"
)

var (
	window   = flag.Duration("window", 400*time.Millisecond, "duration of one throughput measurement")
	profiles = flag.String("profiles", "", "write CPU profiles of client and server to this `directory`")
	isServer = flag.Bool("serve", false, "run as the child process that hosts etcd")
)

func TestMain(m *testing.M) {
	if err := flag.Set("test.benchtime", "1x"); err != nil {
		log.Fatal(err)
	}
	flag.Parse()
	if *isServer {
		serve()
		return
	}
	m.Run()
}

// scaled returns n, or a hundredth of it with -short, which only checks that the benchmarks work.
func scaled(n int) int {
	if testing.Short() {
		return max(n/100, min(n, 2))
	}
	return n
}
