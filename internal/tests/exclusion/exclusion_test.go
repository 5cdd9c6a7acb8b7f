package exclusion

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

var seeds = flag.Uint64("seeds", 3000, "how many draws to play")

const (
	holdTime = 20 * time.Millisecond
	// patience lets a call outwait the others, unless it is nested in one of them.
	patience = 10 * holdTime
)

// A process has a Locks, its session, and another session of the same client.
type process struct {
	locks    *concurrency.Locks
	sessions [2]*concurrency.Session
}

func newProcess(b *virtual.Bubble, name string) process {
	t := b.T()
	client, _ := b.Client(name)
	locks := concurrency.NewLocks(client)
	t.Cleanup(func() { assert.NoError(t, locks.Close(context.Background())) })
	lent, err := locks.Session(t.Context())
	require.NoError(t, err)
	own, err := concurrency.NewSession(client)
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, own.Close()) })
	return process{locks, [2]*concurrency.Session{lent, own}}
}

type acquisition struct {
	way
	handles *handles
	beside  string // what it shares with the first
	delay   time.Duration
}

// A draw is what one seed plays.
type draw struct {
	t      *testing.T
	seed   uint64
	all    []*acquisition
	nested bool // one goroutine makes each call while it holds what the previous one has got

	mu      sync.Mutex // guards the fields below
	holders []*acquisition
	won     bool
}

func newDraw(t *testing.T, seed uint64, processes [2]process) *draw {
	rnd := rand.New(rand.NewPCG(seed, 0))
	d := &draw{t: t, seed: seed, nested: rnd.IntN(2) == 0}
	name, own := fmt.Sprint("locks/", seed), rnd.IntN(2)
	open := func(p, session int) *handles {
		return newHandles(processes[p].locks, processes[p].sessions[session], name)
	}
	first, firstWay := open(0, own), ways[rnd.IntN(len(ways))]

	for i := range 2 + rnd.IntN(2) {
		a := &acquisition{way: firstWay, handles: first, beside: "handle", delay: time.Duration(rnd.IntN(3)) * holdTime / 2}
		if i > 0 && rnd.IntN(3) > 0 {
			a.way = ways[rnd.IntN(len(ways))]
		}
		switch n := rnd.IntN(6); {
		case i == 0 || n < 2:
		case n < 4:
			a.handles, a.beside = open(0, own), "session"
		case n == 4:
			a.handles, a.beside = open(0, 1-own), "client"
		default:
			a.handles, a.beside = open(1, own), "cluster"
		}
		d.nested = d.nested && (i == 0 || a.name != viaLocker)
		d.all = append(d.all, a)
	}
	return d
}

func (d *draw) String() string {
	var calls []string
	for _, a := range d.all {
		calls = append(calls, fmt.Sprintf("%s on the same %s after %v", a.name, a.beside, a.delay))
	}
	return fmt.Sprintf("seed %d, nested: %v: %s", d.seed, d.nested, strings.Join(calls, "; "))
}

func (d *draw) play() {
	if d.nested {
		d.take(d.all[0], d.all[1:])
		return
	}
	var all sync.WaitGroup
	for _, a := range d.all {
		all.Go(func() { d.take(a, nil) })
	}
	all.Wait()
}

// take makes the call of a, and those of inner while it holds the name.
func (d *draw) take(a *acquisition, inner []*acquisition) {
	time.Sleep(a.delay)
	ctx, cancel := context.WithCancel(d.t.Context())
	defer cancel()
	giveUp := time.AfterFunc(patience, cancel)

	_ = a.do(ctx, a.handles, func(context.Context) error { // a failure excludes too
		giveUp.Stop()
		defer d.enter(a)()
		if len(inner) > 0 {
			d.take(inner[0], inner[1:])
			inner = nil
		}
		time.Sleep(holdTime)
		return nil
	})
	if len(inner) > 0 {
		d.take(inner[0], inner[1:])
	}
}

func (d *draw) enter(a *acquisition) (leave func()) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.won = true
	for _, holder := range d.holders {
		assert.True(d.t, mayShare(a, holder), "%s holds beside %s; %v", a.name, holder.name, d)
	}
	d.holders = append(d.holders, a)
	assert.False(d.t, a.mode == withPermit && len(d.holders) > permits, "more holders than permits; %v", d)

	return func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		d.holders = slices.DeleteFunc(d.holders, func(holder *acquisition) bool {
			// By upstream's rule, the first release is for the whole session.
			return holder == a || a.mode == forSession && holder.mode == forSession
		})
	}
}

func mayShare(a, b *acquisition) bool {
	if b.mode == forSession {
		a, b = b, a
	}
	switch a.mode {
	case forSession:
		return a.handles.session == b.handles.session && (b.mode == forSession || b.mode == bySessionKey)
	case reading, withPermit:
		return b.mode == a.mode
	}
	return false
}

func TestExclusion(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t := b.T()
		processes := [2]process{newProcess(b, "first"), newProcess(b, "second")}
		outside, _ := b.Client("outside")
		for seed := range *seeds {
			d := newDraw(t, seed, processes)
			d.play()
			assert.True(t, d.won, "nobody has got the name; %v", d)
		}
		etcdtest.WaitKeys(t, outside, "locks/", 0)
	})
}
