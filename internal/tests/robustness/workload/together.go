package workload

import (
	"context"
	"fmt"
	"time"

	"example.com/etcd/concurrency/internal/tests/library"
)

// This file has work that all nodes begin at the same instant, as periodic jobs do.

const (
	// beat is the time between those instants.
	beat = time.Second
	// waveNames is how many locks the waves of all nodes choose from. About half of a wave's locks are busy.
	waveNames = 16
)

func (w *worker) awaitBeat(ctx context.Context) bool { return Pause(ctx, beat-w.Now()%beat) }

// wave takes a few locks at once, and holds each for the same time. So both the joins and the releases share
// requests, while other nodes hold or want some of the names.
func (w *worker) wave(ctx context.Context) {
	sessions, closeOther := w.oneOrTwoSessions(ctx)
	defer closeOther()
	if !w.awaitBeat(ctx) {
		return
	}
	if len(sessions) > 1 && w.ambushed(4) {
		w.revokeEarly(sessions[1])
	}

	defer w.beginBurst()()
	w.eachOfAWave(func(caller *worker, name string) {
		caller.session = pick(caller.rnd, sessions)
		if caller.rnd.IntN(3) == 0 {
			caller.takeOnce(ctx, caller.session, name, false)
		} else {
			caller.doWith(ctx, name, caller.session.NewMutex(name), false)
		}
	})
}

// serviceWave is a wave of the calls of a Locks.
func (w *worker) serviceWave(ctx context.Context) {
	if w.service == nil {
		w.openService()
	}
	if w.awaitBeat(ctx) {
		w.eachOfAWave(func(caller *worker, name string) {
			caller.useService(ctx, w.service, newRequest(name, "", w.Now()), false)
		})
	}
}

// eachOfAWave calls take concurrently, with another name each time.
func (w *worker) eachOfAWave(take func(caller *worker, name string)) {
	n := 4 + w.rnd.IntN(5) // the first two go alone
	names := make(chan string, n)
	for _, i := range w.rnd.Perm(waveNames)[:n] {
		names <- fmt.Sprint(waves, i)
	}

	alike := &habit{hold: between(w.rnd, 0, 2*brief), limit: w.patience(), leisurely: true}
	w.concurrently(n, func(caller *worker) {
		caller.habit = alike
		take(caller, <-names)
	})
}

// oneOrTwoSessions returns the worker's session, and in half of the cases another one of its client. One request may
// then concern both.
func (w *worker) oneOrTwoSessions(ctx context.Context) (sessions []*session, closeOther func()) {
	if w.rnd.IntN(2) == 0 {
		if other := w.open(ctx, library.SessionOptions{TTL: pick(w.rnd, w.Plan.TTLs)}); other != nil {
			return []*session{w.session, other}, func() { w.close(other) }
		}
	}
	return []*session{w.session}, func() {}
}

// beginBurst tells [worker.checkCost] that the Mutexes of the node may share requests, until a while after end is called.
func (w *worker) beginBurst() (end func()) {
	w.bursting.Add(1)
	return func() {
		time.AfterFunc(4*w.Plan.LongestTTL(), func() { w.bursting.Add(-1) }) // for calls that have shared with the last
	}
}

// tries tries for a lock, or for more permits than there are.
func (w *worker) tries(ctx context.Context) {
	name := w.anyLock()
	if !w.awaitBeat(ctx) {
		return
	}

	if w.rnd.IntN(2) == 0 {
		w.take(ctx, w.session, name, true)
		return
	}
	w.concurrently(permits(name)+1, func(caller *worker) {
		t := caller.permitTurn(name)
		_ = caller.holdTurn(ctx, w.session, name, t, t.try, t.ifFree)
	})
}
