package endings

import (
	"context"
	"fmt"
	"runtime/pprof"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

const (
	ttl      = 30 * time.Second
	margin   = 5 * time.Second
	stopping = 2 * time.Second // the work goes on for that long after its context has ended
)

// The schedule of every row, counted from its first step.
const (
	lead       = 2 * time.Second  // the call begins that much earlier, and the rival's half as much
	justBefore = time.Millisecond // the outage begins that much earlier
	outage     = 3 * time.Second  // it is over
	settled    = 17 * time.Second // all steps are over, and the holder ahead of a waiting call releases
	end        = 2 * ttl          // the rival gives up
)

func sleepUntil(zero time.Time, d time.Duration) { time.Sleep(time.Until(zero.Add(d))) }

// play runs the rows side by side on one server, so etcd has to be away for all of them or for none.
func play(t *testing.T, rows []row) (played []*process) {
	byClient := map[string]*process{}
	trace := func(e virtual.Event) {
		if p := byClient[e.Client]; p != nil {
			p.observe(e)
		}
	}
	virtual.Run(t, virtual.Options{Trace: trace}, func(b *virtual.Bubble) {
		t, zero := b.T(), time.Now().Add(lead)
		for i, r := range rows {
			p := &process{row: r, timeline: newTimeline(zero), name: fmt.Sprint("job", i)}
			played, byClient[p.name] = append(played, p), p
		}
		ctx, cancel := context.WithDeadline(t.Context(), zero.Add(end))
		defer cancel()
		ahead, rival := newSession(b, "ahead"), newSession(b, "rival")

		var running sync.WaitGroup
		for _, p := range played {
			if p.position == waiting {
				require.NoError(t, concurrency.NewMutex(ahead, p.name).Lock(ctx))
			}
			running.Go(func() {
				pprof.Do(ctx, pprof.Labels("row", p.row.String()), func(context.Context) { p.run(b) })
			})
			running.Go(func() {
				sleepUntil(zero, -lead/2)
				if concurrency.NewMutex(rival, p.name).Lock(ctx) == nil {
					p.note(rivalIn)
				}
			})
		}
		if rows[0].etcd == away {
			sleepUntil(zero, -justBefore)
			b.Server().Stop()
			sleepUntil(zero, outage-virtual.Starting)
			require.NoError(t, b.Server().Start())
		}
		sleepUntil(zero, settled)
		noteGoroutines(t, played)
		require.NoError(t, ahead.Close())

		// A call that hangs is to break a rule, instead of keeping the test from ending.
		context.AfterFunc(ctx, func() {
			for _, p := range played {
				p.actions[cancelCall]()
			}
		})
		running.Wait()
	})
	return played
}

func newSession(b *virtual.Bubble, name string) *concurrency.Session {
	client, _ := b.Client(name)
	session, err := concurrency.NewSession(client)
	require.NoError(b.T(), err)
	return session
}

// noteGoroutines finds the processes that have goroutines, by the label that all of those inherit.
func noteGoroutines(t *testing.T, played []*process) {
	var profile strings.Builder
	pprof.Do(t.Context(), pprof.Labels("row", "profiler"), func(context.Context) {
		require.NoError(t, pprof.Lookup("goroutine").WriteTo(&profile, 1))
	})
	labels := map[string]bool{}
	for line := range strings.Lines(profile.String()) {
		if label, ok := strings.CutPrefix(line, "# labels: "); ok {
			labels[strings.TrimSpace(label)] = true
		}
	}
	runs := func(row string) bool { return labels[fmt.Sprintf(`{"row":%q}`, row)] }
	require.True(t, runs("profiler"), "the profile has labels in another format")

	for _, p := range played {
		if runs(p.row.String()) {
			p.note(stillRunning)
		}
	}
}
