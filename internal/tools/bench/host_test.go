package bench

import (
	"bytes"
	"io"
	"log"
	"net/rpc"
	"os"
	"os/signal"
	"runtime"
	"runtime/pprof"
	"time"

	"go.etcd.io/etcd/server/v3/embed"

	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
)

// Host runs in the child process. It hosts etcd and the proxies that add latency, and its parent
// calls it by net/rpc over standard input and output.
type Host struct {
	cluster *etcdtest.Cluster
	profile bytes.Buffer
}

type pipes struct {
	io.Reader
	io.WriteCloser
}

// serve returns when the parent closes the pipe or exits.
func serve() {
	signal.Ignore(os.Interrupt) // outlive the parent, to remove the data
	h := new(Host)
	if err := rpc.Register(h); err != nil {
		log.Fatal(err)
	}
	rpc.ServeConn(pipes{os.Stdin, os.Stdout})
	if h.cluster != nil {
		h.cluster.Close()
	}
}

// Setup describes a cluster.
type Setup struct {
	Name            string
	Members         int
	Fsync, Password bool
}

// Start starts etcd with its default timeouts and bcrypt cost, which etcdtest would lower.
func (h *Host) Start(s Setup, endpoints *[]string) (err error) {
	h.cluster, err = etcdtest.Start(etcdtest.Members(s.Members), etcdtest.Fsync(s.Fsync),
		etcdtest.Config(func(_ int, c *embed.Config) {
			defaults := embed.NewConfig()
			c.TickMs, c.ElectionMs, c.BcryptCost = defaults.TickMs, defaults.ElectionMs, defaults.BcryptCost
			c.CompactionBatchLimit = 100_000 // shortens the pause between measurements
		}))
	if err == nil {
		*endpoints = h.cluster.Endpoints()
	}
	return err
}

// Restart stops the only member, and starts it again after the downtime. It returns when the member has a leader.
func (h *Host) Restart(downtime time.Duration, _ *struct{}) error {
	h.cluster.Stop(0)
	time.Sleep(downtime)
	if err := h.cluster.Launch(0); err != nil {
		return err
	}

	// A request would wait behind the logins of the fleet.
	<-h.cluster.Running(0).ReadyNotify()
	return nil
}

// Route describes a proxy.
type Route struct {
	Target string
	RTT    time.Duration
}

// Proxy starts a proxy that runs until the process exits.
func (*Host) Proxy(r Route, endpoint *string) error {
	p, err := fault.NewProxy(r.Target)
	if err != nil {
		return err
	}
	p.Delay(r.RTT / 2)
	*endpoint = p.Endpoint()
	return nil
}

// Usage is what a process has used since it started.
type Usage struct {
	CPU        time.Duration
	Allocs     uint64
	PeakMemory uint64 // bytes obtained from the operating system, without mapped files
}

func usage() Usage {
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return Usage{cpuTime(), m.Mallocs, m.Sys}
}

// Usage returns the usage of the child process.
func (*Host) Usage(_ struct{}, u *Usage) error {
	*u = usage()
	return nil
}

// LiveMemory returns the size of the reachable heap and of all stacks of the child process.
func (*Host) LiveMemory(_ struct{}, size *float64) error {
	heap, stacks := liveMemory()
	*size = heap + stacks
	return nil
}

// StartProfile starts a CPU profile.
func (h *Host) StartProfile(struct{}, *struct{}) error {
	h.profile.Reset()
	return pprof.StartCPUProfile(&h.profile)
}

// StopProfile writes the profile to a file.
func (h *Host) StopProfile(file string, _ *struct{}) error {
	pprof.StopCPUProfile()
	return os.WriteFile(file, h.profile.Bytes(), 0o644)
}
