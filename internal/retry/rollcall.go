package retry

import (
	"context"
	"sync"
	"time"
)

const (
	// firstRollCall is how long a login may take before the members are asked whether they are alive. If it
	// came later than the spare, a short fault could swallow both logins and go unnoticed.
	firstRollCall = spareAfter
	// maxRollCallPause bounds the pauses, which double from there.
	maxRollCallPause = 32 * time.Second

	// rollCallWidth is the number of pings that reach each member of a large cluster, if they are picked in turn.
	rollCallWidth = 5
	// pingTimeout is the time between further pings while no member responds.
	pingTimeout = 2 * time.Second
	// After the first response, the other pings get four times as long as that has taken, within these bounds.
	minStraggle, maxStraggle = 500 * time.Millisecond, 10 * time.Second
)

// awaitMissing returns when a roll call has missed a member, or when ctx ends.
func awaitMissing(ctx context.Context, ping func(context.Context) error, firstPause time.Duration) {
	for pause := firstPause; ; pause = min(2*pause, maxRollCallPause) {
		Sleep(ctx, pause)
		if ctx.Err() != nil {
			return
		}

		complete := rollCall(ctx, ping)
		if !complete {
			return
		}
	}
}

// rollCall pings the members, and reports whether all pings have had a response. Any error counts as one.
// It waits for as long as no member responds, because another login would be of no use then.
func rollCall(ctx context.Context, ping func(context.Context) error) (complete bool) {
	var pinging sync.WaitGroup
	defer pinging.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	began := time.Now()
	silence, endSilence := context.WithCancel(ctx)
	defer endSilence()
	responses := make(chan struct{}, rollCallWidth)
	for range rollCallWidth {
		pinging.Go(func() {
			_ = ping(ctx)
			responses <- struct{}{}
			endSilence()
		})
	}

	// If all of them have gone to frozen members, only a later ping can show that there is another.
	Sleep(silence, pingTimeout)
	latency := time.Since(began)
	for silence.Err() == nil {
		sent := time.Now()
		responded := pingBriefly(silence, ping)
		if responded {
			latency = time.Since(sent)
			break
		}
		latency = time.Since(began)
	}

	overdue := time.After(min(max(4*latency, minStraggle), maxStraggle))
	for range rollCallWidth {
		select {
		case <-responses:
		case <-overdue:
			return false
		}
	}
	return true
}

// pingBriefly reports whether a ping has had a response within pingTimeout.
func pingBriefly(ctx context.Context, ping func(context.Context) error) (responded bool) {
	// A server would learn of a deadline, and its report of that could be taken for a response.
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	timer := time.AfterFunc(pingTimeout, cancel)
	defer timer.Stop()

	_ = ping(ctx)
	return ctx.Err() == nil
}
