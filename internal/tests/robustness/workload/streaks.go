package workload

import (
	"context"
	"fmt"
	"strings"
	"time"
)

// longStreak is how many locks in a row a session has to find free before it sends short joins.
const longStreak = 256

// habit replaces what a worker would draw for each call, so that it takes many locks at a known pace.
type habit struct {
	hold  time.Duration
	limit time.Duration // of the context of a call; 0: none
	once  bool          // a handle waits for one turn, and does not ask again

	leisurely bool // the pace does not matter, so [worker.oneIn] draws as without a habit
}

// streaks takes free locks, so that short joins are sent: by a Locks on even nodes, and by a session on odd ones.
func (w *worker) streaks(ctx context.Context) {
	if w.who.Client%2 == 1 {
		defer w.closeSession()
		w.takeFreeLocks(ctx, func() bool { return w.reopen(ctx) }, func(caller *worker, name string) {
			if caller.rnd.IntN(16) == 0 {
				caller.interject(ctx)
			}
			caller.takeOnce(ctx, w.session, name, false)
		})
		return
	}
	w.openService()
	defer w.closeService()
	w.takeFreeLocks(ctx, func() bool { return true }, func(caller *worker, name string) {
		caller.useService(ctx, w.service, newRequest(name, "", w.Now()), false)
	})
}

// interject takes a lock of all nodes with one of the kinds that must send no short join, and that end no streak.
func (w *worker) interject(ctx context.Context) {
	caller := &worker{Node: w.Node, rnd: w.rnd, index: w.index, session: w.session}
	caller.habit = &habit{hold: w.habit.hold, limit: w.Plan.ShortestTTL() / 16, once: true}
	pick(w.rnd, []func(context.Context){caller.several, caller.several, caller.readShared, caller.permit})(ctx)
}

// takeFreeLocks takes locks that nobody else wants, several at a time, until the faults are over. Now and then one is a
// lock of all nodes, so that a short join meets a queue that is not empty.
//
// Faults may end streaks faster than a steady pace builds them. So each is begun without pauses.
func (w *worker) takeFreeLocks(ctx context.Context, ready func() bool, take func(caller *worker, name string)) {
	const names, hurried = longStreak / 2, 32 // the names recur, and so do their keys
	for next, streak, due := 0, 0, w.Now(); Pause(ctx, due-w.Now()) && !closed(w.calm); {
		before := w.session
		if !ready() {
			due = w.Now() + between(w.rnd, 0, w.Plan.ShortestTTL())
			continue
		}
		if w.session != before {
			streak = 0
		}
		n, going := hurried, streak > longStreak
		if going {
			n = 1 + w.rnd.IntN(w.Plan.Burst)
		}
		wanted := make(chan string, n)
		contested := going && w.rnd.IntN(2*longStreak) < n
		if contested {
			wanted <- w.anyLock()
		}
		for ; len(wanted) < n; next++ {
			wanted <- fmt.Sprintf("%s%s%d", free, w.valuePrefix(), next%names)
		}
		due = w.Now() + time.Duration(n)*time.Second/time.Duration(w.Plan.Streak)
		w.failed.Store(false)
		w.concurrently(n, func(caller *worker) {
			caller.habit = &habit{hold: between(caller.rnd, 0, brief/10), limit: 2 * w.Plan.ShortestTTL()}
			name := <-wanted
			if !strings.HasPrefix(name, free) {
				caller.habit.limit /= 8
			}
			take(caller, name)
		})
		switch streak += n; {
		case contested:
			streak = 0
		case w.failed.Load(): // which need not end it
			streak /= 2
		case !going:
			due = w.Now()
		}
	}
}
