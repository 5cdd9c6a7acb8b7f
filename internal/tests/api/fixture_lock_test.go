package api_test

import (
	"context"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// lockTest is a test of one lock.
type lockTest struct {
	name    string
	client  *clientv3.Client
	faults  *fault.Faults // of client
	session *concurrency.Session
	mutex   *concurrency.Mutex
	outside *clientv3.Client // another client, without faults

	// In virtual time only:
	kind    lockKind
	network *virtual.Network // of client
}

func newLockTest(tb testing.TB, opts ...concurrency.SessionOption) *lockTest {
	tb.Helper()
	if b, ok := bubbles.Load(tb); ok {
		return lockTestIn(b.(*virtual.Bubble), prefix(tb), opts...)
	}
	return lockTestOn(tb, server(tb), opts...)
}

// lockTestOn is newLockTest on a cluster other than the shared one.
func lockTestOn(tb testing.TB, on *etcdtest.Cluster, opts ...concurrency.SessionOption) *lockTest {
	tb.Helper()
	l := &lockTest{name: prefix(tb), outside: on.Client(tb)}
	l.client, l.faults = intercepted(tb, on.Endpoints()...)
	l.session = session(tb, l.client, opts...)
	l.mutex = l.handle()
	return l
}

// lockTestIn is newLockTest in virtual time. The name has to be unique in the bubble.
func lockTestIn(b *virtual.Bubble, name string, opts ...concurrency.SessionOption) *lockTest {
	l := &lockTest{name: name, kind: mutexKind}
	l.client, l.network, l.faults = interceptedIn(b, name)
	l.outside, _ = b.Client("outside of " + name)
	l.session = session(b.T(), l.client, opts...)
	l.mutex = l.handle()
	return l
}

// remoteLockTest is lockTestOn with a proxy between the client and the server.
func remoteLockTest(tb testing.TB, own *etcdtest.Cluster, opts ...concurrency.SessionOption) (*fault.Proxy, *lockTest) {
	tb.Helper()
	p := proxy(tb, own)
	l := &lockTest{name: prefix(tb), outside: own.Client(tb)}
	l.client, l.faults = intercepted(tb, p.Endpoint())
	l.session = session(tb, l.client, opts...)
	l.mutex = l.handle()
	tb.Cleanup(func() { p.Accept(); p.Resume() }) // before the session is closed
	return p, l
}

// handle returns another handle of the session.
func (l *lockTest) handle() *concurrency.Mutex { return concurrency.NewMutex(l.session, l.name) }

// rival returns a handle of another session on the outside client.
func (l *lockTest) rival(tb testing.TB) *concurrency.Mutex {
	tb.Helper()
	return concurrency.NewMutex(session(tb, l.outside), l.name)
}

// held returns a rival that holds the lock.
func (l *lockTest) held(tb testing.TB) *concurrency.Mutex {
	tb.Helper()
	m := l.rival(tb)
	require.NoError(tb, m.Lock(context.Background()))
	return m
}

// waitKeys waits until the queue has n keys.
func (l *lockTest) waitKeys(tb testing.TB, n int) {
	tb.Helper()
	etcdtest.WaitKeys(tb, l.outside, l.name+"/", n)
}

// delete deletes a key with the outside client.
func (l *lockTest) delete(tb testing.TB, key string) {
	tb.Helper()
	resp, err := l.outside.Delete(context.Background(), key)
	require.NoError(tb, err)
	require.EqualValues(tb, 1, resp.Deleted)
}

// put puts a key with the outside client.
func (l *lockTest) put(tb testing.TB, key string, lease clientv3.LeaseID) {
	tb.Helper()
	_, err := l.outside.Put(context.Background(), key, "", clientv3.WithLease(lease))
	require.NoError(tb, err)
}

// exists reports whether etcd has the key.
func (l *lockTest) exists(tb testing.TB, key string) bool {
	tb.Helper()
	return l.isTrue(tb, clientv3.Compare(clientv3.Version(key), ">", 0))
}

// plantLeftover puts a key that a handle of the session could have left, and returns it. The kind has to have keys with a
// suffix. No later handle gets the same key.
func (l *lockTest) plantLeftover(tb testing.TB, kind func(*concurrency.Session, string) holder) string {
	tb.Helper()
	h := kind(l.session, "model")
	require.NoError(tb, h.take(tb.Context()))
	key := withHighIndex(l.name + strings.TrimPrefix(h.Key(), "model"))
	require.NoError(tb, h.giveBack(tb.Context()))

	l.put(tb, key, l.session.Lease())
	return key
}

// withHighIndex returns a key with a suffix as the same client would have put it while many others were in use.
func withHighIndex(key string) string { return key[:len(key)-2] + "ff" }

// owns reports whether IsOwner of a handle is true in a transaction.
func (l *lockTest) owns(tb testing.TB, m *concurrency.Mutex) bool {
	tb.Helper()
	return l.isTrue(tb, m.IsOwner())
}

// isTrue reports whether all comparisons are true in a transaction.
func (l *lockTest) isTrue(tb testing.TB, cmps ...clientv3.Cmp) bool {
	tb.Helper()
	resp, err := l.outside.Txn(context.Background()).If(cmps...).Commit()
	require.NoError(tb, err)
	return resp.Succeeded
}

// sessionKeys returns the keys that are attached to the lease of the session.
func (l *lockTest) sessionKeys(tb testing.TB) (keys []string) {
	tb.Helper()
	resp, err := l.outside.TimeToLive(context.Background(), l.session.Lease(), clientv3.WithAttachedKeys())
	require.NoError(tb, err)
	for _, key := range resp.Keys {
		keys = append(keys, string(key))
	}
	return keys
}

// waitCleanedUp waits, in virtual time, until the session has deleted its keys.
func (l *lockTest) waitCleanedUp(tb testing.TB) {
	tb.Helper()
	etcdtest.Eventually(tb, func() bool {
		etcdtest.Settle()
		return len(l.sessionKeys(tb)) == 0
	}, "the session deletes its keys")
	require.NoError(tb, l.session.Ctx().Err(), "the keys must go without the lease")
}

// stallTime is longer than a canceled call may take to return, and too short to end a session.
const stallTime = 3 * time.Second

// deny fails the next request of a kind with a permanent error.
func (l *lockTest) deny(kind fault.Kind) {
	l.faults.Refuse(kind, 1, codes.PermissionDenied, "etcdserver: permission denied")
}

// failTransiently refuses the next two transactions, and loses the response to the third.
func (l *lockTest) failTransiently() {
	l.faults.Refuse(fault.Txn, 2, codes.Unavailable, "etcdserver: leader changed")
	l.faults.LoseAnswer(fault.Txn, 3, nil)
}

// revision returns the revision of the store.
func (l *lockTest) revision(tb testing.TB) int64 {
	tb.Helper()
	resp, err := l.outside.Get(context.Background(), l.name)
	require.NoError(tb, err)
	return resp.Header.Revision
}

// waits starts a call and returns when the queue has n keys.
func (l *lockTest) waits(tb testing.TB, n int, call func() error) *etcdtest.Call {
	tb.Helper()
	c := etcdtest.Go(call)
	l.waitKeys(tb, n)
	return c
}

// givesUp makes a call that joins the queue, and cancels it after the server has created the n-th key, but before the client
// gets the response.
func (l *lockTest) givesUp(tb testing.TB, n int, take func(context.Context) error) {
	tb.Helper()
	join := l.faults.HoldAnswer(fault.Txn, 1)
	ctx, cancel := context.WithCancel(tb.Context())
	call := etcdtest.Go(func() error { return take(ctx) })
	requireClosed(tb, join.Reached(), "the join")
	l.waitKeys(tb, n)
	cancel()
	l.requireError(tb, context.Canceled, call.Wait(tb))
}

// waiting starts a Lock and returns when the queue has n keys and the server has created the watch of the waiter.
func (l *lockTest) waiting(tb testing.TB, ctx context.Context, m *concurrency.Mutex, n int) *etcdtest.Call {
	tb.Helper()
	begun := watchBegins(l.faults, 1)
	call := etcdtest.Go(func() error { return m.Lock(ctx) })
	l.waitKeys(tb, n)
	requireClosed(tb, begun, "the watch")
	return call
}

// watchBegins returns a channel that is closed when the server has created the nth watch from now.
func watchBegins(f *fault.Faults, nth int) <-chan struct{} {
	begun := make(chan struct{})
	f.After(fault.Watch, nth, func(error) { close(begun) })
	return begun
}

// watched waits until the client has started n watches.
func (l *lockTest) watched(tb testing.TB, n int) {
	tb.Helper()
	etcdtest.Eventually(tb, func() bool { return l.faults.Count(fault.Watch) >= n }, "watch %d", n)
}

// calls returns the numbers of reads, transactions and watches of the client, such as "Txn 2, Watch 1".
func (l *lockTest) calls() string {
	var all []string
	for _, kind := range []fault.Kind{fault.Get, fault.Txn, fault.Watch} {
		if n := l.faults.Count(kind); n > 0 {
			all = append(all, kind.String()+" "+strconv.Itoa(n))
		}
	}
	return strings.Join(all, ", ")
}

// rw returns another handle of the session.
func (l *lockTest) rw() *concurrency.RWMutex { return concurrency.NewRWMutex(l.session, l.name) }

// permit returns a handle of a semaphore of n on the session.
func (l *lockTest) permit(n int) *concurrency.Semaphore {
	return concurrency.NewSemaphore(l.session, l.name, n)
}
