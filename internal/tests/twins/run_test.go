package twins

import (
	"context"
	"runtime"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/concurrencytest"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
	"example.com/etcd/concurrency/internal/tests/library"
)

const (
	// busy is for how long calls arrive, not counting the downtime.
	busy = 24 * time.Second
	// beforeDowntime lets etcd stop while most programs have a holder and a waiter.
	beforeDowntime = 9*time.Second + 150*ms
	// settling is how long after the last call's timeout its keys and its context may remain.
	settling = time.Minute
	// idle is for how long after that timeout requests are counted.
	idle = 30 * time.Minute
)

// A run is all programs with one package, under one condition, with one kind of client.
type run struct {
	lib       library.Library
	condition condition
	kind      kind

	t       *testing.T
	etcd    *concurrencytest.Server
	life    context.Context // ends when the processes have to exit
	tasks   sync.WaitGroup  // the goroutines of all processes
	tallies []*tally        // in the order of programs
}

// play returns the figures of a run, in the order of programs.
func play(t *testing.T, lib library.Library, c condition, k kind) (results []figures) {
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		life, exit := context.WithCancel(t.Context())
		r := &run{lib: lib, condition: c, kind: k, t: t, etcd: etcd, life: life}
		defer r.tasks.Wait()
		defer exit()
		if k.password {
			enableAuth(t, etcd)
		}

		end := time.Now().Add(busy + c.downtime)
		for _, p := range programs {
			r.start(p, end)
		}
		if c.downtime > 0 {
			time.Sleep(beforeDowntime)
			r.restartEtcd()
		}
		time.Sleep(time.Until(end) + callTimeout)
		r.record(countRequests)

		time.Sleep(settling)
		r.countKeys()
		runtime.GC()
		r.record(countContexts)

		time.Sleep(idle - settling)
		r.record(func(t *tally) { results = append(results, finalFigures(t)) })
	})
	return results
}

// connect returns a client that is closed when the processes exit.
func (r *run) connect(m *meter) *clientv3.Client {
	g := &gateway{kind: r.kind, meter: m}
	client := g.connect(r.t, r.etcd, r.condition.roundTrip)
	r.tasks.Go(func() {
		<-r.life.Done()
		client.Close()
	})
	return client
}

// start starts the processes of a program, which get calls until end.
func (r *run) start(prog program, end time.Time) {
	t := &tally{observed: map[string]bool{}}
	r.tallies = append(r.tallies, t)
	newProcess := func(id int) *process {
		return &process{run: r, program: prog, id: id, client: r.connect(&t.meter), tally: t}
	}

	for id := range prog.processes {
		p := newProcess(id)
		r.tasks.Go(func() { p.serveUntil(end) })
	}
	if prog.bystander != nil {
		p := newProcess(prog.processes)
		r.tasks.Go(func() { prog.bystander(p) })
	}
}

func (r *run) restartEtcd() {
	for _, t := range r.tallies {
		t.meter.paused.Store(true)
		// Restart may return only after the first requests to the new server have been sent.
		time.AfterFunc(r.condition.downtime-ms, func() { t.meter.paused.Store(false) })
	}
	r.etcd.Restart(r.condition.downtime - virtual.Starting)
}

// record calls f for the tally of each program, with its mutex held.
func (r *run) record(f func(*tally)) {
	for _, t := range r.tallies {
		t.update(func() { f(t) })
	}
}

func (r *run) countKeys() {
	client := r.connect(new(meter))
	for i, t := range r.tallies {
		resp, err := client.Get(r.life, programs[i].lockPrefix(), clientv3.WithPrefix(), clientv3.WithCountOnly())
		require.NoError(r.t, err)
		t.update(func() { t.figures.keys = int(resp.Count) })
	}
}

func countRequests(t *tally) { t.figures.requests = int(t.meter.requests.Load()) }

func countContexts(t *tally) {
	for _, p := range t.payloads {
		if p.Value() != nil {
			t.figures.contexts++
		}
	}
}

func finalFigures(t *tally) figures {
	f := t.figures
	f.late += t.running
	f.idleRequests = int(t.meter.requests.Load()) - f.requests
	f.streams, f.logins = int(t.meter.streams.Load()), int(t.meter.logins.Load())
	for _, value := range t.proclaimed {
		if !t.observed[value] {
			f.missed++
		}
	}
	return f
}
