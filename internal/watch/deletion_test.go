package watch

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	v3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/metadata"

	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

func TestOnDelete_YieldsToOtherWatches(t *testing.T) {
	const trip, keys = 20 * time.Millisecond, 100
	for _, replaced := range []bool{false, true} {
		withServer(t, func(t *testing.T, f *fixture) {
			f.client.Username = "user"
			if replaced {
				f.client.Watcher = struct{ v3.Watcher }{f.client.Watcher}
			}
			f.network.SetRoundTrip(virtual.RoundTrip{Min: trip, Max: trip})
			var puts []v3.Op
			for i := range keys {
				puts = append(puts, v3.OpPut(fmt.Sprint(i), ""))
			}
			rev, gone := f.write(puts...), make(chan int, keys)
			for i := range keys {
				defer f.OnDelete(t.Context(), time.Minute, fmt.Sprint(i), rev, rev, func(bool) { gone <- i })()
			}
			pass(5 * trip)
			began := time.Now()
			w := f.Watch(t.Context(), time.Minute, "key", 0)
			defer w.Stop()
			require.True(t, next(w).Created)
			require.Less(t, time.Since(began), 2*trip+time.Millisecond)

			f.write(v3.OpDelete(fmt.Sprint(keys - 1)))
			require.Equal(t, keys-1, <-gone)
			require.Less(t, time.Since(began), (keys+10)*trip, "all watches are created in the end")
		})
	}
}

func TestOnDelete_StoppedBeforeItsTurnSendsNothing(t *testing.T) {
	withClient(t, func(t *testing.T, c *client) {
		c.trip, c.watches.client.Username = 20*time.Millisecond, "user"
		watch := func(key string) (stop func()) {
			return c.watches.OnDelete(t.Context(), time.Minute, key, 1, 1, func(bool) {})
		}
		stopFirst := watch("first")
		for range 1000 {
			watch("brief")()
		}
		defer watch("last")()
		pass(c.trip / 2)
		stopFirst()
		pass(c.trip / 2)
		sent := c.sent()
		require.Len(t, sent, 2)
		require.Equal(t, "last", sent[1].key)
	})
}

func TestOnDelete_WaitingWatchesLeaveAStreamThatRefuses(t *testing.T) {
	withServer(t, func(t *testing.T, f *fixture) {
		f.client.Watcher, f.client.Username = refusingWatcher{f.client.Watcher}, "user"
		rev := f.write(v3.OpPut("key", ""))
		var refusals, deletions atomic.Int64
		for range 100 {
			defer f.OnDelete(t.Context(), time.Minute, "key", rev, rev, func(deleted bool) {
				if deleted {
					deletions.Add(1)
				} else {
					refusals.Add(1)
				}
			})()
		}
		pass(time.Second)
		f.write(v3.OpDelete("key"))
		pass(time.Second)
		require.EqualValues(t, 1, refusals.Load())
		require.EqualValues(t, 100, deletions.Load())
	})
}

// refusingWatcher refuses the watches of the first stream, as a server does when its token has expired.
type refusingWatcher struct{ v3.Watcher }

func (w refusingWatcher) Watch(ctx context.Context, key string, opts ...v3.OpOption) v3.WatchChan {
	if md, _ := metadata.FromOutgoingContext(ctx); md.Get(streamKey)[0] != "1" {
		return w.Watcher.Watch(ctx, key, opts...)
	}
	time.Sleep(time.Millisecond)
	refused := make(chan v3.WatchResponse)
	close(refused)
	return refused
}

// A watch that begins after the deletion, or before a compaction, leaves it to an audit.
func TestOnDelete_JoinsTheAuditThatWaitsForItsTurn(t *testing.T) {
	withServer(t, func(t *testing.T, f *fixture) {
		rev := f.write(v3.OpPut("kept", ""), v3.OpPut("evicted", ""))
		f.write(v3.OpDelete("evicted"))
		began, gone := time.Now(), make(chan struct{})
		for range 2 { // the first takes the turn, and the second waits for the next
			defer f.OnDelete(t.Context(), time.Minute, "kept", rev, 0, func(bool) {})()
			pass(auditPause / 4)
		}

		defer f.OnDelete(t.Context(), time.Minute, "evicted", rev, 0, func(bool) { close(gone) })()
		<-gone
		require.Less(t, time.Since(began), auditPause*3/2)
	})
}
