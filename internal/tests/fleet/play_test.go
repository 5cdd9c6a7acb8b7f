package fleet_test

import (
	"context"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

const (
	// settling is how long a phase goes on after its last action, for all that follows from it.
	settling  = 6 * time.Second
	roundTrip = 2 * time.Millisecond
	// stagger is the time between two processes that join or leave.
	stagger = 5 * time.Millisecond
)

// fleet is a number of processes that run the same program.
type fleet struct {
	*virtual.Bubble
	program   program
	size      int
	meter     *meter
	processes []*process // the oldest first
	started   int
}

// play returns what each phase costs a fleet of the given size.
func play(t *testing.T, s side, phases []phase, size int) (costs []cost) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		f := &fleet{Bubble: b, program: s.program, size: size, meter: &meter{bubble: b}}
		defer f.kill()
		for _, ph := range phases {
			ph.do(f)
			f.Sleep(settling)
			costs = append(costs, f.meter.take())
			f.check(s, ph)
		}
	})
	return costs
}

// check ends the test unless the phase has had its effect. A fleet that is stuck would cost little.
func (f *fleet) check(s side, ph phase) {
	working := slices.DeleteFunc(slices.Clone(f.processes), func(p *process) bool { return !p.working.Load() })
	want := map[outcome]int{holdersWork: max(s.permits, 1), allWork: len(f.processes), noneWorks: 0}[ph.outcome]
	require.Equal(f.T(), want, len(working), "%s, %s: how many of %d processes work", s.name, ph.name, f.size)
	for _, p := range f.processes {
		require.False(f.T(), p.leaving.Load(), "%s, %s: process %s is still leaving", s.name, ph.name, p.id)
		if leader := p.leader.Load(); leader != nil {
			require.Equal(f.T(), working[0].id, (*leader)(), "%s, %s: the leader that process %s sees", s.name, ph.name, p.id)
		}
	}
}

func (f *fleet) start() {
	ctx, cancel := context.WithCancel(context.Background())
	p := &process{id: strconv.Itoa(f.started), first: f.started == 0, fleetSize: f.size, cancel: cancel, workDone: make(chan struct{})}
	p.client, p.network = f.Client(p.id, f.meter.dialOptions()...)
	p.network.SetRoundTrip(virtual.RoundTrip{Min: roundTrip, Max: roundTrip})
	p.running.Go(func() {
		if err := f.program(ctx, p); err != nil && ctx.Err() == nil {
			f.T().Errorf("process %s has failed: %v", p.id, err)
		}
	})
	f.processes = append(f.processes, p)
	f.started++
	f.Sleep(stagger)
}

// stop gives a process a second to clean up. Then it closes the client, which alone ends the waits of etcd's recipes.
func (f *fleet) stop(i int) {
	p := f.processes[i]
	f.processes = slices.Delete(f.processes, i, i+1)
	p.cancel()
	f.Sleep(time.Second)
	p.client.Close()
	p.running.Wait()
}

// kill ends all processes at once, because their hand-overs would only take time.
func (f *fleet) kill() {
	for _, p := range f.processes {
		p.cancel()
		p.client.Close()
	}
	for _, p := range f.processes {
		p.running.Wait()
	}
}
