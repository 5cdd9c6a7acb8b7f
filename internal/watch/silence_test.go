package watch

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency/internal/retry"
)

// The cost of watches without events doesn't depend on their number.
func TestQuietWatchesStay(t *testing.T) {
	for _, failoverTimeout := range []time.Duration{time.Second, 3 * time.Second, time.Minute} {
		withClient(t, func(t *testing.T, c *client) {
			c.trip = 20 * time.Millisecond
			var all []*Watcher
			for range 100 {
				one, stop := c.watch(t, 1, failoverTimeout)
				defer stop()
				created(t, one)
				one[0].Expect(Unchanged("key", nil))
				all = append(all, one...)
			}
			c.audits.Store(0)
			pass(10 * failoverTimeout)
			for _, w := range all {
				require.Empty(t, w.Events())
			}
			require.Len(t, c.sent(), 100)
			require.InDelta(t, 21, c.audits.Load(), 2)
		})
	}
}

func TestSlowStreamsStay(t *testing.T) {
	for _, tc := range []struct {
		name    string
		watches int
		trip    time.Duration
	}{
		{"many watches wait to be created", 300, 100 * time.Millisecond},
		{"a round trip takes half the TTL", 1, 500 * time.Millisecond},
	} {
		t.Run(tc.name, func(t *testing.T) {
			withClient(t, func(t *testing.T, c *client) {
				c.trip = tc.trip
				all, stop := c.watch(t, tc.watches, time.Second)
				defer stop()
				created(t, all)
				require.Len(t, c.sent(), tc.watches)
			})
		})
	}
}

// One subscriber misses a change. All watches of its stream move, so that the others miss none.
func TestWatchesLeaveAStaleMember(t *testing.T) {
	const failoverTimeout = 3 * time.Second
	for name, tc := range map[string]struct {
		silent   bool
		revision int64 // which was 10
		leave    bool
	}{
		"it is silent":                 {silent: true, revision: 11, leave: true},
		"its disk hangs":               {revision: 10, leave: true},
		"its store is older":           {revision: 5, leave: true},
		"it keeps up, so nobody moves": {revision: 11},
	} {
		t.Run(name, func(t *testing.T) {
			withClient(t, func(t *testing.T, c *client) {
				c.answers = func(_ context.Context, r request) bool { return !tc.silent || r.n != 3 }
				c.revision.Store(10)
				all, stop := c.watch(t, 2, failoverTimeout)
				defer stop()
				created(t, all)
				for c.audits.Load() == 0 {
					all[0].Expect(Unchanged("key", nil))
					pass(time.Millisecond)
				}

				began := time.Now()
				all[0].Expect(Exists("key", 1))
				pass(failoverTimeout / 3)
				c.revision.Store(tc.revision)
				_, stop = c.watch(t, 1, failoverTimeout)
				defer stop()
				require.True(t, next(all[0]).Contradicted)
				require.LessOrEqual(t, time.Since(began), failoverTimeout/2+eventDelay)

				if tc.leave {
					for _, w := range all {
						require.True(t, next(w).Canceled)
					}
					created(t, all)
				}
				pass(10 * failoverTimeout)
				require.Empty(t, all[1].Events())
				sent := c.sent()
				if tc.leave {
					require.Len(t, sent, 6, "each moves once")
					require.NotContains(t, perStream(sent[3:]), sent[0].stream)
				} else {
					require.Len(t, sent, 4, "one watch begins anew")
					require.Len(t, perStream(sent), 1)
				}
			})
		})
	}
}

// A connection to a member that stops before it has answered anything.
func TestNewWatchesLeaveASilentMember(t *testing.T) {
	withClient(t, func(t *testing.T, c *client) {
		const failoverTimeout = 3 * time.Second
		c.answers = func(_ context.Context, r request) bool { return r.n > 5 }
		all, stop := c.watch(t, 1, failoverTimeout)
		defer stop()
		for range 5 {
			select {
			case resp := <-all[0].Events():
				require.True(t, resp.Canceled)
			case <-time.After(failoverTimeout*3/2 + retry.MaxPause):
				t.Fatal("the watch stays")
			}
		}
		created(t, all)
		require.Len(t, perStream(c.sent()), 6)
	})
}
