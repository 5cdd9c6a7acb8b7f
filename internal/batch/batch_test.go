package batch

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	v3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"example.com/etcd/concurrency/internal/etcdtest/virtual"
	"example.com/etcd/concurrency/internal/lease"
	"example.com/etcd/concurrency/internal/rawclient"
)

// fixture is a Batcher whose earlier requests are stuck at an unresponsive member. Later ones take a second.
type fixture struct {
	Batcher
	client *v3.Client
	lease  *lease.Lease
	refuse func(keys []string) error

	recording sync.Mutex
	requests  [][]string // the keys that each has put or deleted
	caller    string     // in the context of the last one
}

// delay is how long the batches of the fixture wait for more calls.
const delay = 10 * time.Millisecond

type caller struct{}

func runBusy(t *testing.T, test func(t *testing.T, f *fixture)) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		f := &fixture{refuse: func([]string) error { return nil }}
		f.client, _ = b.Client("client", grpc.WithChainUnaryInterceptor(f.intercept))
		f.lease = f.open(b.T())
		f.calls.Store(maxUndelayed)
		f.inFlight, f.latency = 1, latency{recent: time.Millisecond + parts*delay, base: time.Millisecond}
		test(b.T(), f)
	})
}

func (f *fixture) open(t *testing.T) *lease.Lease {
	l, err := lease.Open(t.Context(), f.client, lease.Config{TTL: 60, Ctx: t.Context()})
	require.NoError(t, err)
	return l
}

func (f *fixture) intercept(
	ctx context.Context, method string, req, resp any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
) error {
	if txn, ok := req.(*pb.TxnRequest); ok {
		var keys []string
		for _, op := range txn.Success {
			keys = append(keys, string(op.GetRequestPut().GetKey())+string(op.GetRequestDeleteRange().GetKey()))
		}
		f.recording.Lock()
		f.requests = append(f.requests, keys)
		f.caller, _ = ctx.Value(caller{}).(string)
		f.recording.Unlock()
		select {
		case <-time.After(time.Second):
		case <-ctx.Done():
			return ctx.Err()
		}
		if err := f.refuse(keys); err != nil {
			return err
		}
	}
	return invoke(ctx, method, req, resp, cc, opts...)
}

func (f *fixture) put(prefix string) Call {
	return Call{Lease: f.lease, Prefix: prefix, Ops: []rawclient.Op{{Kind: rawclient.Put, Key: prefix, Lease: f.lease.ID()}}}
}

// start returns when the call waits.
func (f *fixture) start(ctx context.Context, c Call) <-chan Result {
	result := make(chan Result, 1)
	go func() { result <- f.Do(ctx, c) }()
	synctest.Wait()
	return result
}

// succeed makes concurrent calls, each of which has to get a response.
func (f *fixture) succeed(t *testing.T, prefixes ...string) {
	var results []<-chan Result
	for _, prefix := range prefixes {
		results = append(results, f.start(t.Context(), f.put(prefix)))
	}
	for _, result := range results {
		r := <-result
		require.NoError(t, r.Err)
		require.False(t, r.Refused)
		require.Len(t, r.Responses, 1)
	}
}

func TestBatcher_Delay(t *testing.T) {
	runBusy(t, func(t *testing.T, f *fixture) {
		began := time.Now()
		f.succeed(t, "behind/", "others/")
		require.Equal(t, time.Second+delay, time.Since(began).Truncate(delay))

		f.latency = latency{recent: time.Second, base: time.Second}
		began = time.Now()
		f.succeed(t, "distant/", "idle/")
		require.Equal(t, time.Second, time.Since(began).Truncate(delay))

		f.latency = latency{recent: time.Second, base: time.Millisecond}
		f.calls.Store(0)
		began = time.Now()
		f.succeed(t, "alone/")
		require.Equal(t, time.Second, time.Since(began).Truncate(delay))
	})
}

func TestBatcher_FullBatchDoesNotWait(t *testing.T) {
	runBusy(t, func(t *testing.T, f *fixture) {
		const size = 20
		f.calls.Store((parts - 1) * size)
		var prefixes []string
		for i := range size {
			prefixes = append(prefixes, fmt.Sprint(i, "/"))
		}
		began := time.Now()
		f.succeed(t, prefixes...)
		require.Equal(t, [][]string{prefixes}, f.requests)
		require.Equal(t, time.Second, time.Since(began).Truncate(delay))
	})
}

func TestBatcher_LoneCall(t *testing.T) {
	runBusy(t, func(t *testing.T, f *fixture) {
		for _, inFlight := range []int64{0, maxReported} {
			f.calls.Store(inFlight)
			name := fmt.Sprint("beside ", inFlight)
			require.NoError(t, f.Do(context.WithValue(t.Context(), caller{}, name), f.put("a/")).Err)
			require.Equal(t, name, f.caller)
			require.Equal(t, 1, f.inFlight, "only the stuck request is left")
		}
	})
}

func TestBatcher_EachCallGetsItsResponse(t *testing.T) {
	runBusy(t, func(t *testing.T, f *fixture) {
		f.succeed(t, "a/", "b/")
		read := func(key string) <-chan Result {
			return f.start(t.Context(), Call{Lease: f.lease, Prefix: key, Ops: []rawclient.Op{{Kind: rawclient.Read, Key: key}}})
		}
		first, second := read("b/"), read("a/")
		b, a := <-first, <-second
		require.Equal(t, "a/", string(a.Responses[0].GetResponseRange().Kvs[0].Key))
		require.Equal(t, "b/", string(b.Responses[0].GetResponseRange().Kvs[0].Key))
		require.Equal(t, a.Header.Revision, b.Header.Revision)
		require.NotSame(t, a.Header, b.Header)
	})
}

func TestBatcher_CallsThatGoAlone(t *testing.T) {
	runBusy(t, func(t *testing.T, f *fixture) {
		f.start(metadata.AppendToOutgoingContext(t.Context(), "request", "7"), f.put("private/"))
		f.succeed(t, "a/b/", "a/b/", "a/", "a/b/c/", "a/bc/")
		require.Equal(t, [][]string{{"private/"}, {"a/b/"}, {"a/"}, {"a/b/c/"}, {"a/b/", "a/bc/"}}, f.requests)
	})
}

func TestBatcher_DeletionsInOneQueue(t *testing.T) {
	runBusy(t, func(t *testing.T, f *fixture) {
		for _, key := range []string{"a/1", "a/2"} {
			f.start(t.Context(), Call{Lease: f.lease, Prefix: "a/", Ops: []rawclient.Op{{Kind: rawclient.Delete, Key: key}}})
		}
		f.succeed(t, "a/", "b/")
		require.Equal(t, [][]string{{"a/"}, {"a/1", "a/2", "b/"}}, f.requests)
	})
}

func TestBatcher_CallerGivesUp(t *testing.T) {
	runBusy(t, func(t *testing.T, f *fixture) {
		early, cancel := context.WithTimeout(t.Context(), delay/2)
		defer cancel()
		late, cancel := context.WithTimeout(t.Context(), 2*delay)
		defer cancel()
		f.refuse = func([]string) error {
			f.refuse = func([]string) error { return nil }
			return rpctypes.ErrGRPCTimeoutDueToLeaderFail
		}
		unsent, sent := f.start(early, f.put("unsent/")), f.start(late, f.put("sent/"))
		f.succeed(t, "patient/")
		require.Equal(t, Result{Err: context.DeadlineExceeded}, <-unsent)
		require.Equal(t, Result{Err: context.DeadlineExceeded, Unanswered: 1}, <-sent)
		require.Equal(t, [][]string{{"sent/", "patient/"}, {"patient/"}}, f.requests)
	})
}

func TestBatcher_BatchWithoutCallersEnds(t *testing.T) {
	runBusy(t, func(t *testing.T, f *fixture) {
		ctx, cancel := context.WithCancel(t.Context())
		result := f.start(ctx, f.put("a/"))
		shared := f.Batcher.open
		cancel()
		<-result
		synctest.Wait()
		select {
		case <-shared.done:
		default:
			t.Error("it would wait for a connection, however long the outage")
		}
	})
}

// The caller goes after its call was applied, and before the others have their results.
func TestBatcher_CallerMissesItsResult(t *testing.T) {
	runBusy(t, func(t *testing.T, f *fixture) {
		c := &call{Call: f.put("a/")}
		require.NoError(t, f.sendTogether(t.Context(), []*call{c}))
		require.Positive(t, c.sent.Load(), "so it is uncertain")
		require.Zero(t, c.outcome().Unanswered)
	})
}

func TestBatcher_FalseGuard(t *testing.T) {
	runBusy(t, func(t *testing.T, f *fixture) {
		rev := (<-f.start(t.Context(), f.put("taken/"))).Header.Revision
		guarded := func(prefix string, g rawclient.Guard) <-chan Result {
			c := f.put(prefix)
			c.Guards = []rawclient.Guard{{Key: "absent"}, g}
			return f.start(t.Context(), c)
		}
		f.requests = nil
		results := map[<-chan Result]bool{
			guarded("a/", rawclient.Guard{Key: "taken/", Rev: rev}):     false,
			guarded("b/", rawclient.Guard{Key: "taken/", Rev: rev - 1}): true,
			guarded("c/", rawclient.Guard{Key: "t", End: "u"}):          true,
			guarded("d/", rawclient.Guard{Key: "u", End: "v"}):          false,
			guarded("e/", rawclient.Guard{Key: "gone/", Rev: rev}):      true,
		}
		f.succeed(t, "f/")
		for result, refused := range results {
			r := <-result
			require.NoError(t, r.Err)
			require.Equal(t, refused, r.Refused)
			require.Zero(t, r.Unanswered)
		}
		all := []string{"a/", "b/", "c/", "d/", "e/", "f/"}
		require.Equal(t, [][]string{all, all, {"a/", "d/", "f/"}}, f.requests)
	})
}

func TestBatcher_BadOperation(t *testing.T) {
	runBusy(t, func(t *testing.T, f *fixture) {
		f.refuse = func(keys []string) error {
			if slices.Contains(keys, "bad/") {
				return rpctypes.ErrGRPCPermissionDenied
			}
			return nil
		}
		bad := f.start(t.Context(), f.put("bad/"))
		f.succeed(t, "a/", "b/")
		require.Equal(t, Result{Err: rpctypes.ErrPermissionDenied}, <-bad)
	})
}

func TestBatcher_LostLeaseEndsOnlyItsSession(t *testing.T) {
	runBusy(t, func(t *testing.T, f *fixture) {
		lost, c := f.open(t), f.put("lost/")
		c.Lease, c.Ops[0].Lease = lost, lost.ID()
		_, err := f.client.Revoke(t.Context(), lost.ID())
		require.NoError(t, err)
		first, second := f.start(t.Context(), f.put("first/")), f.start(t.Context(), c)
		require.NoError(t, (<-first).Err)
		require.Equal(t, rpctypes.ErrLeaseNotFound, (<-second).Err)
		require.NoError(t, f.lease.Err())
		require.Error(t, lost.Err())
	})
}

func TestBatcher_ClosedSessionLeavesAtOnceAndDelaysNobody(t *testing.T) {
	runBusy(t, func(t *testing.T, f *fixture) {
		closed, c := f.open(t), f.put("closed/")
		c.Lease = closed
		first, second := f.start(t.Context(), c), f.start(t.Context(), f.put("other/"))
		time.Sleep(2 * delay)
		require.NoError(t, closed.Close(t.Context(), 0))
		synctest.Wait()
		require.Len(t, first, 1)
		require.Equal(t, Result{Err: lease.ErrSessionExpired, Unanswered: 1}, <-first)
		require.NoError(t, (<-second).Err)
		require.Len(t, f.requests, 1)
	})
}

func TestBatcher_LearnsTheLimit(t *testing.T) {
	runBusy(t, func(t *testing.T, f *fixture) {
		f.refuse = func(keys []string) error {
			if len(keys) > 10 {
				return rpctypes.ErrGRPCTooManyOps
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

func TestBatcher_DeletionBesideAPutOnAFullStore(t *testing.T) {
	for name, givesUp := range map[string]bool{"AbsentKeyRemovesTheDoubt": false, "KeyMayHaveBeenCleanedUp": true} {
		t.Run(name, func(t *testing.T) {
			runBusy(t, func(t *testing.T, f *fixture) {
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				f.refuse = func(keys []string) error {
					if slices.Contains(keys, "put/") {
						return rpctypes.ErrGRPCNoSpace
					}
					return nil
				}
				put := f.start(ctx, f.put("put/"))
				deletion := f.start(t.Context(), Call{Lease: f.lease, Prefix: "old/", Ops: []rawclient.Op{{Kind: rawclient.Delete, Key: "old/"}}})
				if givesUp {
					time.AfterFunc(time.Second/2, cancel)
				}
				require.Error(t, (<-put).Err)
				r := <-deletion
				require.NoError(t, r.Err)
				require.Equal(t, givesUp, r.Unanswered > 0)
			})
		})
	}
}
