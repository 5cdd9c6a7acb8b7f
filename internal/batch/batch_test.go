package batch

import (
	"context"
	"slices"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	v3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/metadata"
)

// These tests force orderings. The root package tests batches against etcd.

// fixture is a Batcher whose earlier requests are stuck at an unresponsive member. Later ones take a
// second, and echo their keys.
type fixture struct {
	*Batcher
	refuse func(keys []string) error

	mu       sync.Mutex
	requests [][]string
}

func runBusy(t *testing.T, test func(t *testing.T, f *fixture)) {
	synctest.Test(t, func(t *testing.T) {
		f := &fixture{refuse: func([]string) error { return nil }}
		f.Batcher = New(f.respond)
		f.calls.Store(maxUndelayed)
		f.inFlight, f.latency = minInFlight, latency{recent: time.Second, base: time.Millisecond}
		test(t, f)
	})
}

func (f *fixture) respond(ctx context.Context, ops []v3.Op) (r Result) {
	var keys []string
	for _, op := range ops {
		keys = append(keys, string(op.KeyBytes()))
		read := &pb.RangeResponse{Kvs: []*mvccpb.KeyValue{{Key: op.KeyBytes()}}}
		r.Responses = append(r.Responses, &pb.ResponseOp{Response: &pb.ResponseOp_ResponseRange{ResponseRange: read}})
	}
	f.mu.Lock()
	f.requests = append(f.requests, keys)
	f.mu.Unlock()
	select {
	case <-time.After(time.Second):
		r.Err = f.refuse(keys)
	case <-ctx.Done():
		r.Err = ctx.Err()
	}
	return r
}

// start returns when the call waits.
func (f *fixture) start(ctx context.Context, prefix string) <-chan Result {
	result := make(chan Result, 1)
	go func() { result <- f.Do(ctx, prefix, []v3.Op{v3.OpGet(prefix)}) }()
	synctest.Wait()
	return result
}

// succeed makes concurrent calls, each of which has to get its own response.
func (f *fixture) succeed(t *testing.T, prefixes ...string) {
	var results []<-chan Result
	for _, prefix := range prefixes {
		results = append(results, f.start(t.Context(), prefix))
	}
	for i, result := range results {
		r := <-result
		require.NoError(t, r.Err)
		require.Len(t, r.Responses, 1)
		require.Equal(t, prefixes[i], string(r.Responses[0].GetResponseRange().Kvs[0].Key))
	}
}

func TestBatcher_Delay(t *testing.T) {
	runBusy(t, func(t *testing.T, f *fixture) {
		began := time.Now()
		f.succeed(t, "behind/", "others/")
		require.Equal(t, time.Second+maxDelay, time.Since(began))
		f.calls.Store(0)
		began = time.Now()
		f.succeed(t, "alone/")
		require.Equal(t, time.Second, time.Since(began))
	})
}

func TestBatcher_CallsThatGoAlone(t *testing.T) {
	runBusy(t, func(t *testing.T, f *fixture) {
		f.start(metadata.AppendToOutgoingContext(t.Context(), "token", "secret"), "private/")
		f.succeed(t, "a/b/", "a/b/", "a/", "a/b/c/", "a/bc/")
		require.Equal(t, [][]string{{"private/"}, {"a/b/"}, {"a/"}, {"a/b/c/"}, {"a/b/", "a/bc/"}}, f.requests)
	})
}

func TestBatcher_CallerGivesUp(t *testing.T) {
	runBusy(t, func(t *testing.T, f *fixture) {
		early, cancel := context.WithTimeout(t.Context(), maxDelay/2)
		defer cancel()
		late, cancel := context.WithTimeout(t.Context(), 2*maxDelay)
		defer cancel()
		unsent, sent := f.start(early, "unsent/"), f.start(late, "sent/")
		f.succeed(t, "patient/")
		require.Equal(t, Result{Err: context.DeadlineExceeded}, <-unsent)
		require.Equal(t, Result{Err: context.DeadlineExceeded, Uncertain: true}, <-sent)
		require.Equal(t, [][]string{{"sent/", "patient/"}}, f.requests)
	})
}

func TestBatcher_BadOperation(t *testing.T) {
	runBusy(t, func(t *testing.T, f *fixture) {
		f.refuse = func(keys []string) error {
			if slices.Contains(keys, "bad/") {
				return rpctypes.ErrPermissionDenied
			}
			return nil
		}
		bad := f.start(t.Context(), "bad/")
		f.succeed(t, "a/", "b/")
		require.Equal(t, rpctypes.ErrPermissionDenied, (<-bad).Err)
	})
}

func TestBatcher_LearnsTheLimit(t *testing.T) {
	runBusy(t, func(t *testing.T, f *fixture) {
		f.refuse = func(keys []string) error {
			if len(keys) > 10 {
				return rpctypes.ErrTooManyOps
			}
			return nil
		}
		var names []string
		for i := range 40 {
			names = append(names, strconv.Itoa(i)+"/")
		}
		for range 10 {
			f.requests = nil
			f.succeed(t, names...)
		}
		require.Len(t, f.requests, 5)
	})
}

func TestBatcher_IfQuiet(t *testing.T) {
	b := New(nil)
	for range 2 {
		inProgress := 0
		var send func()
		send = func() {
			inProgress++
			b.IfQuiet(send)
		}
		b.IfQuiet(send)
		require.Equal(t, maxAlone, inProgress)
	}
}
