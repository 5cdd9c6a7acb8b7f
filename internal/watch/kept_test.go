package watch

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestKept(t *testing.T) {
	stopped := func(w *Watcher) bool {
		select {
		case <-w.done:
			return true
		default:
			return false
		}
	}
	for _, tc := range []struct {
		name string
		test func(t *testing.T, k *Kept, created func() *Watcher)
	}{
		{"only for its key, and for a subscriber who knows no less", func(t *testing.T, k *Kept, created func() *Watcher) {
			w := created()
			require.Nil(t, k.Take("key", 5))
			k.Keep(w, 5)
			require.Nil(t, k.Take("other", 5))
			require.Nil(t, k.Take("key", 4))
			require.Same(t, w, k.Take("key", 5))
			require.Nil(t, k.Take("key", 5), "it has a subscriber")
			w.Stop()
		}},
		{"only the latest", func(t *testing.T, k *Kept, created func() *Watcher) {
			first, second := created(), created()
			k.Keep(first, 5)
			k.Keep(second, 6)
			require.True(t, stopped(first))
			require.Same(t, second, k.Take("key", 6))
			second.Stop()
		}},
		{"for a second since its last use", func(t *testing.T, k *Kept, created func() *Watcher) {
			w := created()
			for range 3 {
				k.Keep(w, 5)
				pass(keptFor - time.Millisecond)
				require.Same(t, w, k.Take("key", 5))
			}
			k.Keep(w, 5)
			pass(keptFor)
			require.True(t, stopped(w))
			require.Nil(t, k.Take("key", 5))
		}},
		{"until it is closed", func(t *testing.T, k *Kept, created func() *Watcher) {
			before, after := created(), created()
			k.Keep(before, 5)
			k.Close()
			k.Keep(after, 5)
			require.True(t, stopped(before))
			require.True(t, stopped(after))
			require.Nil(t, k.Take("key", 5))
		}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			withClient(t, func(t *testing.T, c *client) {
				var k Kept
				defer k.Close()
				tc.test(t, &k, func() *Watcher {
					w := c.watches.Watch(t.Context(), time.Hour, "key", 0)
					require.True(t, next(w).Created)
					return w
				})
			})
		})
	}
}

func TestKeptIsNoWatchThatIsNotCreated(t *testing.T) {
	withClient(t, func(t *testing.T, c *client) {
		c.answers = func(context.Context, request) bool { return false }
		var k Kept
		w := c.watches.Watch(t.Context(), time.Hour, "key", 0)
		synctest.Wait()
		k.Keep(w, 5)
		<-w.done
		require.Nil(t, k.Take("key", 5))
	})
}
