package api_test

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/clientkind"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// In these tests, one request joins or releases for eight calls and meets trouble, while a rival holds or wants some of
// their names. Each name is a letter, so a string is a set of them.

const waveNames = "abcdefgh"

// A wave is one call of Do for each of waveNames.
type wave struct {
	*service
	t       *testing.T
	client  *clientv3.Client
	network *virtual.Network
	rival   *concurrency.Session
	do      func(name string, work func(context.Context) error) error

	calls   map[rune]*etcdtest.Call
	working sync.Map // by name
	stop    context.CancelFunc
	trouble atomic.Pointer[func() error] // for the next request that has all calls
}

func runWave(t *testing.T, test func(*testing.T, *wave)) {
	clientkind.NeedsSharing(t, "requests")
	runService(t, func(t *testing.T, s *service) {
		w := &wave{service: s, t: t, rival: session(t, s.outside), calls: map[rune]*etcdtest.Call{}}
		w.client, w.network = s.Client("wave", grpc.WithChainUnaryInterceptor(w.intercept))
		test(t, w)
	})
}

// eachWave runs a test with each type that shares requests.
func eachWave(t *testing.T, test func(*testing.T, *wave)) {
	t.Parallel()
	for kind, use := range map[string]func(*wave){
		"Mutex":      func(w *wave) { w.useHandles(on(session(w.t, w.client), lockOf)) },
		"LocalMutex": func(w *wave) { w.useHandles(on(session(w.t, w.client), localMutexOf)) },
		"Locks":      (*wave).useLocks,
	} {
		t.Run(kind, func(t *testing.T) {
			runWave(t, func(t *testing.T, w *wave) {
				use(w)
				test(t, w)
			})
		})
	}
}

func (w *wave) useHandles(open func(name string) holder) {
	w.do = func(name string, work func(context.Context) error) error {
		return open(name).during(w.t.Context(), work)
	}
}

func (w *wave) useLocks() {
	locks := openLocks(w.t, w.client)
	w.do = func(name string, work func(context.Context) error) error {
		return locks.Do(w.t.Context(), name, func(ctx context.Context, _ *concurrency.Held) error { return work(ctx) })
	}
}

// useTwoSessions gives some names a session of their own.
func (w *wave) useTwoSessions(names string) (theirs, others *concurrency.Session) {
	// A shared request is sent on behalf of the session with the shortest TTL.
	theirs, others = session(w.t, w.client), session(w.t, w.client, concurrency.WithTTL(30))
	w.useHandles(func(name string) holder {
		if strings.Contains(names, name) {
			return lockOf(theirs, name)
		}
		return lockOf(others, name)
	})
	return theirs, others
}

func (w *wave) intercept(
	ctx context.Context, method string, req, resp any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
) error {
	txn, _ := req.(*pb.TxnRequest)
	guards := txn.GetCompare()
	if len(guards) > 0 && strings.HasPrefix(string(guards[0].Key), "ballast") {
		select {
		case <-time.After(200 * time.Millisecond):
		case <-ctx.Done():
		}
		return invoke(ctx, method, req, resp, cc, opts...)
	}

	err := invoke(ctx, method, req, resp, cc, opts...)
	if len(guards) != len(waveNames) {
		return err
	}
	if trouble := w.trouble.Swap(nil); trouble != nil && err == nil {
		return (*trouble)()
	}
	return err
}

// What may happen once etcd has applied a shared request.
func respond() error      { return nil }
func loseResponse() error { return rpctypes.ErrGRPCLeaderChanged }

// share calls step, and requires that all calls then share a request. It takes little time, so that holders don't watch their keys yet.
func (w *wave) share(step func(), trouble func() error) {
	w.trouble.Store(&trouble)
	step()
	w.Sleep(15 * time.Millisecond)
	require.Nil(w.t, w.trouble.Load(), "the calls have not shared one request")
}

// seemBusy makes the server look slower than it was, with many calls in progress. A batch then waits for more calls.
// Otherwise the scheduler would decide who shares it.
func (w *wave) seemBusy() {
	for _, trip := range []time.Duration{time.Millisecond, 3 * time.Millisecond} {
		w.network.SetRoundTrip(virtual.RoundTrip{Min: trip, Max: trip})
		require.NoError(w.t, w.do("sample", context.Cause))
	}
	for i := range burst {
		go w.do(fmt.Sprint("ballast", i), context.Cause)
	}
	w.Sleep(20 * time.Millisecond)
}

// join starts the calls.
func (w *wave) join(trouble func() error) {
	w.seemBusy()

	var stopped context.Context
	stopped, w.stop = context.WithCancel(w.t.Context())
	w.share(func() {
		for _, name := range waveNames {
			w.calls[name] = etcdtest.Go(func() error {
				return w.do(string(name), func(context.Context) error {
					w.working.Store(name, true)
					defer w.working.Delete(name)
					<-stopped.Done()
					return nil
				})
			})
		}
	}, trouble)
}

// release ends the work of the calls.
func (w *wave) release(trouble func() error) { w.share(w.stop, trouble) }

// rivalAsks has the rival hold the names, or wait for them.
func (w *wave) rivalAsks(names string) {
	for _, name := range names {
		go concurrency.NewMutex(w.rival, string(name)).Lock(w.t.Context())
	}
	w.Sleep(time.Millisecond)
}

// evict deletes the oldest key of each name.
func (w *wave) evict(names string) {
	for _, name := range names {
		_, err := w.outside.Delete(w.t.Context(), string(etcdtest.Keys(w.t, w.outside, string(name)+"/")[0].Key))
		assert.NoError(w.t, err)
	}
}

// requireHolders checks under which names the calls work, and which the rival owns. All others have to be free.
func (w *wave) requireHolders(ours, rivals string) {
	w.t.Helper()
	w.Sleep(time.Second)

	var working, owned, ownedByRival string
	for _, name := range waveNames {
		if _, ok := w.working.Load(name); ok {
			working += string(name)
		}
		switch queue := etcdtest.Keys(w.t, w.outside, string(name)+"/"); {
		case len(queue) == 0:
		case queue[0].Lease == int64(w.rival.Lease()):
			ownedByRival += string(name)
		default:
			owned += string(name)
		}
	}
	require.Equal(w.t, ours, working)
	require.Equal(w.t, ours, owned)
	require.Equal(w.t, rivals, ownedByRival)
}

// requireFailures waits for all calls. Those for the names have to fail with want, and the others to succeed.
func (w *wave) requireFailures(names string, want error) {
	w.t.Helper()
	w.stop()
	for name, call := range w.calls {
		if strings.ContainsRune(names, name) {
			require.ErrorIs(w.t, call.Wait(w.t), want, string(name))
		} else {
			require.NoError(w.t, call.Wait(w.t), string(name))
		}
	}
}

func TestBusyNames_JoinLosesItsResponse(t *testing.T) {
	eachWave(t, func(t *testing.T, w *wave) {
		w.rivalAsks("abc")
		w.join(func() error {
			w.rivalAsks("de") // behind the keys of which the calls don't know yet
			return loseResponse()
		})
		w.requireHolders("defgh", "abc")

		require.NoError(t, w.rival.Close())
		w.requireHolders(waveNames, "")
		w.requireFailures("", nil)
	})
}

func TestBusyNames_JoinIsEvictedBeforeItsRetry(t *testing.T) {
	eachWave(t, func(t *testing.T, w *wave) {
		w.rivalAsks("a")
		w.join(func() error {
			w.rivalAsks("bc")
			w.evict("cd")
			return loseResponse()
		})
		w.requireHolders("bdefgh", "ac")

		require.NoError(t, w.rival.Close())
		w.requireHolders(waveNames, "")
		w.requireFailures("", nil)
	})
}

func TestBusyNames_JoinMeetsALostLease(t *testing.T) {
	runWave(t, func(t *testing.T, w *wave) {
		lost, alive := w.useTwoSessions("b")
		revoke(t, w.outside, lost)
		w.rivalAsks("ab")
		w.join(respond)
		require.NoError(t, context.Cause(alive.Ctx()))
		w.requireHolders("cdefgh", "ab")

		require.NoError(t, w.rival.Close())
		w.requireHolders("acdefgh", "")
		w.requireFailures("b", rpctypes.ErrLeaseNotFound)
	})
}

func TestBusyNames_ReleaseLosesItsResponse(t *testing.T) {
	eachWave(t, func(_ *testing.T, w *wave) {
		w.join(respond)
		w.rivalAsks("abc")
		w.release(loseResponse)
		w.requireFailures("", nil)
		w.requireHolders("", "abc")
	})
}

func TestBusyNames_ReleaseMeetsAnEviction(t *testing.T) {
	eachWave(t, func(_ *testing.T, w *wave) {
		w.join(respond)
		w.rivalAsks("ab")
		w.evict("bc")
		w.release(respond)
		w.requireFailures("bc", concurrency.ErrKeyDeleted)
		w.requireHolders("", "ab")
	})
}

func TestBusyNames_ReleaseMeetsALostLease(t *testing.T) {
	runWave(t, func(t *testing.T, w *wave) {
		lost, alive := w.useTwoSessions("bc")
		w.join(respond)
		w.rivalAsks("ab")
		revoke(t, w.outside, lost)
		w.release(respond)
		w.requireFailures("bc", concurrency.ErrSessionExpired)
		w.requireHolders("", "ab")
		require.NoError(t, context.Cause(alive.Ctx()))
	})
}
