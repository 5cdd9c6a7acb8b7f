package watch

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	v3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/retry"
)

// Between half of 10, 20, 40, ... ms and all of it; after a watch that has worked, 10 ms at most.
func TestPausesBetweenBrokenWatches(t *testing.T) {
	withClient(t, func(t *testing.T, c *client) {
		const worked = time.Second
		c.serve = func(ctx context.Context, r request) {
			if r.n == 6 {
				retry.Sleep(ctx, worked)
			}
		}
		w := c.watches.Watch(t.Context(), time.Hour, "key", 7)
		defer w.Stop()
		require.True(t, next(w).Canceled)
		for range 6 {
			require.True(t, next(w).Created)
			require.True(t, next(w).Canceled)
		}
		sent := c.sent()
		for n := range 5 {
			require.GreaterOrEqual(t, sent[n+1].at.Sub(sent[n].at), 5*time.Millisecond<<n)
		}
		require.LessOrEqual(t, sent[6].at.Sub(sent[5].at), worked+10*time.Millisecond)
		require.EqualValues(t, 7, sent[0].rev)
		require.Zero(t, sent[1].rev, "after a break it starts with the present")
	})
}

func TestResponses(t *testing.T) {
	event := v3.WatchResponse{Events: []*v3.Event{{Kv: &mvccpb.KeyValue{ModRevision: 9}}}}
	for _, tc := range []struct {
		name    string
		from    int64
		created bool
	}{
		{"the present begins at the revision of the first response", 0, true},
		{"a watch from a revision on begins there", 7, false},
	} {
		t.Run(tc.name, func(t *testing.T) {
			withClient(t, func(t *testing.T, c *client) {
				c.serve = func(ctx context.Context, r request) {
					r.respond(event)
					if r.n == 1 {
						return
					}
					<-ctx.Done()
				}
				w := c.watches.Watch(t.Context(), time.Hour, "key", tc.from)
				defer w.Stop()
				if tc.created {
					require.True(t, next(w).Created)
				}
				require.Equal(t, event.Events, next(w).Events)
				require.True(t, next(w).Canceled)
				require.True(t, next(w).Created, "the present")
				require.Equal(t, event.Events, next(w).Events)
			})
		})
	}
}

func TestMissed(t *testing.T) {
	at := func(rev int64) *pb.ResponseHeader { return &pb.ResponseHeader{Revision: rev} }
	for _, tc := range []struct {
		name   string
		resp   Response
		missed bool
	}{
		{"created at the revision of the read", Response{Created: true, Header: at(5)}, false},
		{"created on a member that lags", Response{Created: true, Header: at(4)}, false},
		{"created later", Response{Created: true, Header: at(6)}, true},
		{"created by a gRPC proxy", Response{Created: true, Header: at(0)}, true},
		{"broken", Response{Canceled: true}, true},
	} {
		require.Equal(t, tc.missed, tc.resp.Missed(5), tc.name)
	}
}

func TestWatchAll(t *testing.T) {
	withClient(t, func(t *testing.T, c *client) {
		c.serve = func(ctx context.Context, r request) {
			r.respond(v3.WatchResponse{Events: []*v3.Event{{Kv: &mvccpb.KeyValue{Key: []byte(r.key)}}}})
			<-ctx.Done()
		}
		w := c.watches.WatchAll(t.Context(), time.Hour, []string{"a", "b", "c"}, 1)
		defer w.Stop()
		var keys []string
		for range 3 {
			keys = append(keys, string(next(w).Events[0].Kv.Key))
		}
		require.ElementsMatch(t, []string{"a", "b", "c"}, keys)
	})
}

// next returns the next response.
func next(w *Watcher) Response { return <-w.Events() }

// pass lets virtual time pass.
func pass(d time.Duration) {
	<-time.After(d)
	synctest.Wait()
}
