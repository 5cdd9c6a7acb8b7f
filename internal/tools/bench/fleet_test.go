package bench

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"example.com/etcd/concurrency/internal/etcdtest"
)

const (
	// startPeriod is the time between two renewals at the default TTL. A fleet that starts within
	// just that time renews at an even rate, so it doesn't matter when a later phase begins.
	startPeriod = 20 * time.Second
	// longTail includes a waiter's search for leftovers, which follows a read of the queue after 5 s.
	longTail = 6 * time.Second
	// shortTail includes a waiter's watch of its own key, which begins after half a second.
	shortTail = time.Second
	// leaderChanges is how many candidates an observer here knows. It sorts the queue when they
	// have all led, so fewer changes would leave that cost out.
	leaderChanges = 16
)

// A phase is something that happens to a fleet. Its cost is the mean of its repetitions, each of
// which lasts until the fleet has settled, and then for the tail.
type phase struct {
	name    string
	do      func(*fleet, *testing.B) // nil if the fleet is idle
	tail    time.Duration
	repeats int
}

var (
	starting     = phase{"the fleet starts", func(f *fleet, b *testing.B) { f.start(b, brief(startPeriod)) }, longTail, 1}
	idling       = phase{"30 idle seconds", nil, 30 * time.Second, 1}
	reconnecting = phase{"all reconnect", (*fleet).disconnect, longTail, 1}
)

var phases = []phase{
	starting,
	idling,
	{"20 standbys are replaced", func(f *fleet, b *testing.B) { f.replace(b, scaled(20), brief(2*time.Second)) }, shortTail, 1},
	reconnecting,
	// What a change causes after its tail counts for the next one.
	{"the leader changes", (*fleet).stopLeader, 250 * time.Millisecond, leaderChanges},
}

// brief is [scaled] for a duration.
func brief(d time.Duration) time.Duration {
	return time.Duration(scaled(int(d.Milliseconds()))) * time.Millisecond
}

// BenchmarkScaleFleet reports what an election among many processes costs etcd.
func BenchmarkScaleFleet(b *testing.B) {
	sizes := []int{100, 1000}
	if testing.Short() {
		sizes = []int{leaderChanges + 4} // a large election too
	}
	b.Run("observers=all", func(b *testing.B) {
		each(b, "replicas", sizes, func(b *testing.B, n int) { compareFleets(b, n, true, phases) })
	})
	b.Run("observers=none", func(b *testing.B) {
		each(b, "replicas", sizes[len(sizes)-1:], func(b *testing.B, n int) { compareFleets(b, n, false, phases[:2]) })
	})
}

// compareFleets gives each library a fleet and a server of its own. The fleets take turns in each
// phase, but are idle at the same time. Each phase needs the one before it, so they run outside the
// sub-benchmarks, which a pattern may leave out.
func compareFleets(b *testing.B, n int, observe bool, phases []phase) {
	var fleets []*fleet
	for _, i := range rand.Perm(len(programs)) {
		fleets = append(fleets, newFleet(b, single, programs[i], n, observe))
	}
	for _, p := range phases {
		turn := 1
		if p.do == nil && *profiles == "" { // a profile covers one library
			turn = len(fleets)
		}
		var costs []phaseCost
		for some := range slices.Chunk(fleets, turn) {
			costs = append(costs, p.measure(b, some)...)
		}
		for i, f := range fleets {
			etcdtest.WaitKeys(b, f.cluster.admin, fleetElection+"/", len(f.replicas))
			if p.do == nil {
				costs[i].memory = f.memoryPerReplica(b)
			}
		}
		b.Run("phase="+p.name, func(b *testing.B) {
			for i, f := range fleets {
				b.Run("lib="+f.program.name, costs[i].report)
			}
		})
	}
}

// measure takes the fleets through the phase at the same time.
func (p phase) measure(b *testing.B, fleets []*fleet) []phaseCost {
	defer fleets[0].cluster.profileAs(b, fmt.Sprintf("%s/phase=%s/lib=%s", b.Name(), p.name, fleets[0].program.name))()
	costs := make([]phaseCost, len(fleets))
	for i, f := range fleets {
		costs[i].read(b, f)
	}
	for range scaled(p.repeats) {
		for _, f := range fleets {
			if p.do != nil {
				p.do(f, b)
			}
			f.settle(b)
		}
		time.Sleep(brief(p.tail))
		for i, f := range fleets {
			f.settle(b) // a busy server may still owe responses to the requests of the tail
			costs[i].read(b, f)
		}
	}
	return costs
}

// phaseCost has the readings from before a phase and from after each of its repetitions.
type phaseCost struct {
	readings []reading
	memory   float64 // per replica; 0 if it was not measured
}

type reading struct {
	at        time.Time
	serverCPU time.Duration
	events    int64
}

func (c *phaseCost) read(b *testing.B, f *fleet) {
	c.readings = append(c.readings, reading{time.Now(), f.cluster.usage(b).CPU, f.events.Load()})
}

func (c phaseCost) elapsed() time.Duration {
	return c.readings[len(c.readings)-1].at.Sub(c.readings[0].at)
}

func (c phaseCost) report(b *testing.B) {
	repeats := len(c.readings) - 1
	first, last := c.readings[0], c.readings[repeats]
	b.ReportMetric(float64(c.elapsed())/float64(repeats), "ns/op")
	b.ReportMetric(float64(last.serverCPU-first.serverCPU)/float64(repeats), "server-ns/op")
	b.ReportMetric(float64(last.events-first.events)/float64(repeats), "events/op")
	if repeats > 1 {
		var most time.Duration
		for i := range repeats {
			most = max(most, c.readings[i+1].serverCPU-c.readings[i].serverCPU)
		}
		b.ReportMetric(float64(most), "max-server-ns")
	}
	if c.memory != 0 {
		b.ReportMetric(c.memory, "server-B/replica")
	}
}
