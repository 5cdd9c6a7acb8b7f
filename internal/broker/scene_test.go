package broker

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency/internal/contexts"
	"example.com/etcd/concurrency/internal/lock"
)

var (
	writer = lock.Rule{}
	reader = lock.Readers
)

// A scene is a scheduler whose test plays the callers and etcd. It has a virtual clock.
type scene struct {
	*testing.T
	*scheduler

	started, interrupted, abandoned []*place
	closedBy                        error
}

func play(t *testing.T, test func(s *scene)) {
	synctest.Test(t, func(t *testing.T) {
		s := &scene{T: t}
		s.scheduler = &scheduler{sender: (*recorder)(s)}
		test(s)
	})
}

// recorder is the sender of a scene.
type recorder scene

func (r *recorder) start(p *place)       { r.started = append(r.started, p) }
func (r *recorder) interrupt(p *place)   { r.interrupted = append(r.interrupted, p) }
func (r *recorder) abandon(p *place)     { r.abandoned = append(r.abandoned, p) }
func (r *recorder) look(*call) *sighting { return nil }
func (r *recorder) closed() error        { return r.closedBy }

type option func(*call)

func tries(c *call)         { c.overdue, c.giveUpAt = true, time.Now() }
func sharesNothing(c *call) { _, c.caller = contexts.NewCaller(c.ctx, new(contexts.Keys)) }

func within(d time.Duration) option { return func(c *call) { c.giveUpAt = time.Now().Add(d) } }

// ask begins a call.
func (s *scene) ask(r lock.Rule, opts ...option) *call {
	c := &call{Rule: r, ctx: context.Background()}
	for _, o := range opts {
		o(c)
	}
	s.arrive(c)
	s.decide()
	return c
}

func (s *scene) askMany(n int, r lock.Rule, opts ...option) (calls []*call) {
	for range n {
		calls = append(calls, s.ask(r, opts...))
	}
	return calls
}

// hold begins a call that finds the lock free.
func (s *scene) hold(r lock.Rule) *call {
	s.Helper()
	c := s.ask(r)
	s.reachHead(c.place)
	s.requireHolders(c)
	return c
}

// queue begins a call that has to wait for another process.
func (s *scene) queue(r lock.Rule, opts ...option) *call {
	c := s.ask(r, opts...)
	s.findBusy(c.place)
	return c
}

func (s *scene) reachHead(p *place) { s.respond(p, true, nil) }
func (s *scene) findBusy(p *place)  { s.respond(p, false, nil) }

func (s *scene) respond(p *place, owns bool, err error) {
	s.Helper()
	require.True(s, slices.Contains(s.places, p), "the place does not exist")
	s.finished(p, owns, err)
	s.decide()
}

func (s *scene) giveUp(c *call) {
	s.leave(c, context.Canceled)
	s.decide()
}

// release releases the lock in a request that joins for nobody.
func (s *scene) release(c *call) {
	s.beginRelease(c, false)
	s.decide()
	s.endRelease(c, nil, false)
	s.decide()
}

// overload lets enough calls fail. The name must be taken.
func (s *scene) overload() {
	for range overloadFailures {
		s.giveUp(s.ask(writer))
	}
}

func (s *scene) requireHolders(want ...*call) {
	s.Helper()
	require.ElementsMatch(s, numbers(want), numbers(s.holders), "holders")
}

// requirePlaces requires that exactly these calls wait with a place.
func (s *scene) requirePlaces(want ...*call) {
	s.Helper()
	got := slices.DeleteFunc(s.calls(), func(c *call) bool { return c.inBacklog != nil || c.place.stage == held })
	require.ElementsMatch(s, numbers(want), numbers(got), "calls with a place")
}

func numbers(calls []*call) (all []uint64) {
	for _, c := range calls {
		all = append(all, c.number)
	}
	return all
}
