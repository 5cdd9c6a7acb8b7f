package concurrency_test

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	upstream "go.etcd.io/etcd/client/v3/concurrency"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/goleak"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

func TestMain(m *testing.M) {
	flag.Parse()
	// Most tests wait for a lease or an answer, so more of them can run in parallel than there are processors.
	// The flag -parallel takes precedence.
	fuzzing := flag.Lookup("test.fuzz").Value.String() != "" // each worker has a server of its own
	if parallel := flag.Lookup("test.parallel"); !fuzzing && parallel.Value.String() == parallel.DefValue {
		parallel.Value.Set("12")
	}
	// The examples need a server at localhost:2379. internal/tests/docs starts one and runs them.
	skip := flag.Lookup("test.skip").Value
	skip.Set(strings.TrimPrefix(skip.String()+"|^Example", "|"))
	goleak.VerifyTestMain(suite{m}, etcdtest.IgnoreServer()...)
}

// suite runs the tests, and stops the shared server before goleak looks for goroutines.
type suite struct{ *testing.M }

func (s suite) Run() int {
	defer closeShared()
	code := s.M.Run()
	if left := leftovers(); len(left) > 0 {
		fmt.Fprintln(os.Stderr, "left behind:", strings.Join(left, ", "))
		return max(code, 1)
	}
	return code
}

// shared is the cluster returned by [server].
var shared struct {
	sync.Mutex
	cluster *etcdtest.Cluster
}

// server returns a cluster of one member that all tests share, and starts it at the first call. Tests that change the server
// or count its events need one of their own, see [etcdtest.New].
func server(tb testing.TB) *etcdtest.Cluster {
	tb.Helper()
	shared.Lock()
	defer shared.Unlock()
	if shared.cluster == nil {
		c, err := etcdtest.Start()
		require.NoError(tb, err)
		shared.cluster = c
	}
	return shared.cluster
}

func closeShared() {
	if shared.cluster != nil {
		shared.cluster.Close()
	}
}

// leftovers returns the keys with a lease that are left on the shared server after ten seconds, in which clean-ups can end.
// Their names contain those of the tests.
func leftovers() (names []string) {
	if shared.cluster == nil {
		return nil
	}
	client, err := shared.cluster.NewClient()
	if err != nil {
		return []string{err.Error()}
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	tick := time.NewTicker(50 * time.Millisecond)
	defer tick.Stop()
	for {
		resp, err := client.Get(ctx, "", clientv3.WithPrefix(), clientv3.WithKeysOnly())
		if err != nil {
			return append(names, err.Error())
		}
		names = nil
		for _, kv := range resp.Kvs {
			if kv.Lease != 0 {
				names = append(names, string(kv.Key))
			}
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return names
		}
		if len(names) == 0 {
			return nil
		}
	}
}

// client returns a new client of the shared server.
func client(tb testing.TB) *clientv3.Client {
	tb.Helper()
	return server(tb).Client(tb)
}

// proxied returns a client whose only endpoint is a proxy before the server.
func proxied(tb testing.TB, c *etcdtest.Cluster) (*fault.Proxy, *clientv3.Client) {
	tb.Helper()
	p, err := fault.NewProxy(c.Endpoint(0))
	require.NoError(tb, err)
	tb.Cleanup(p.Close)
	return p, etcdtest.Dial(tb, p.Endpoint())
}

// stalled returns a client of an endpoint that accepts connections and never answers.
func stalled(tb testing.TB) (*fault.Proxy, *clientv3.Client) {
	tb.Helper()
	p, c := proxied(tb, server(tb))
	p.Stall()
	return p, c
}

// restrictedClient enables authentication on the cluster, and returns the client of a user who may only read and write keys with the
// prefix.
func restrictedClient(tb testing.TB, c *etcdtest.Cluster, prefix string) *clientv3.Client {
	tb.Helper()
	ctx, root := context.Background(), c.Client(tb)
	var err error
	do := func(_ any, e error) { err = firstOf(err, e) }
	do(root.UserAdd(ctx, "root", "secret"))
	do(root.UserGrantRole(ctx, "root", "root"))
	do(root.RoleAdd(ctx, "guest"))
	do(root.RoleGrantPermission(ctx, "guest", prefix, clientv3.GetPrefixRangeEnd(prefix),
		clientv3.PermissionType(clientv3.PermReadWrite)))
	do(root.UserAdd(ctx, "guest", "secret"))
	do(root.UserGrantRole(ctx, "guest", "guest"))
	do(root.AuthEnable(ctx))
	require.NoError(tb, err)
	cfg := etcdtest.ClientConfig(c.Endpoints()...)
	cfg.Username, cfg.Password = "guest", "secret"
	client, err := clientv3.New(cfg)
	require.NoError(tb, err)
	tb.Cleanup(func() { client.Close() })
	return client
}

func firstOf(errs ...error) error {
	for _, err := range errs {
		if err != nil {
			return err
		}
	}
	return nil
}

// authServer returns a server for tests with authentication. An embedded one hashes passwords at the lowest cost.
func authServer(tb testing.TB) *etcdtest.Cluster {
	tb.Helper()
	if !server(tb).Embedded() {
		return etcdtest.New(tb)
	}
	return etcdtest.New(tb, etcdtest.Config(func(_ int, cfg *embed.Config) { cfg.BcryptCost = 4 }))
}

// rootOf returns a client of the user root, which guest has created.
func rootOf(tb testing.TB, c *etcdtest.Cluster) *clientv3.Client {
	tb.Helper()
	cfg := etcdtest.ClientConfig(c.Endpoints()...)
	cfg.Username, cfg.Password = "root", "secret"
	root, err := clientv3.New(cfg)
	require.NoError(tb, err)
	tb.Cleanup(func() { root.Close() })
	return root
}

// compacted writes a key n times, and compacts the store up to the last write.
func compacted(tb testing.TB, c *clientv3.Client, key string, n int) {
	tb.Helper()
	ctx := context.Background()
	var rev int64
	for range n {
		resp, err := c.Put(ctx, key, "noise")
		require.NoError(tb, err)
		rev = resp.Header.Revision
	}
	_, err := c.Compact(ctx, rev)
	require.NoError(tb, err)
}

// session opens a session and closes it at the end of the test.
func session(
	tb testing.TB, client *clientv3.Client, opts ...concurrency.SessionOption,
) *concurrency.Session {
	tb.Helper()
	s, err := concurrency.NewSession(client, opts...)
	require.NoError(tb, err)
	tb.Cleanup(func() { s.Close() })
	return s
}

// lives reports whether the lease exists.
func lives(tb testing.TB, client *clientv3.Client, id clientv3.LeaseID) bool {
	tb.Helper()
	resp, err := client.TimeToLive(context.Background(), id)
	require.NoError(tb, err)
	return resp.TTL >= 0
}

// granted returns a lease that is revoked at the end of the test.
func granted(tb testing.TB, client *clientv3.Client, ttl int64) clientv3.LeaseID {
	tb.Helper()
	resp, err := client.Grant(context.Background(), ttl)
	require.NoError(tb, err)
	revokedAtEnd(tb, client, resp.ID)
	return resp.ID
}

// revokedAtEnd revokes a lease at the end of the test.
func revokedAtEnd(tb testing.TB, client *clientv3.Client, id clientv3.LeaseID) {
	tb.Cleanup(func() { client.Revoke(context.Background(), id) })
}

// revoke revokes the lease of a session with another client.
func revoke(tb testing.TB, client *clientv3.Client, s *concurrency.Session) {
	tb.Helper()
	_, err := client.Revoke(context.Background(), s.Lease())
	require.NoError(tb, err)
}

// survives fails the test if the session ends before it has lived for n times its TTL.
func survives(tb testing.TB, s *concurrency.Session, n int) {
	tb.Helper()
	timer := time.NewTimer(time.Duration(n) * s.TTL())
	defer timer.Stop()
	select {
	case <-s.Done():
		require.FailNow(tb, "the session has ended", "cause %v", context.Cause(s.Ctx()))
	case <-timer.C:
	}
}

var prefixes atomic.Int64

// prefix returns a name that no other test uses, and no other run of this one.
func prefix(tb testing.TB) string {
	tb.Helper()
	name := strings.NewReplacer("/", ".", " ", "_").Replace(tb.Name())
	return fmt.Sprintf("%s-%d", name, prefixes.Add(1))
}

// counted counts the calls of a client and can inject faults into them. The client must not be in use yet.
func counted(tb testing.TB, client *clientv3.Client) *fault.Faults {
	tb.Helper()
	f := fault.Wrap(client)
	tb.Cleanup(f.Clear)
	return f
}

// requireClosed waits until the channel is closed, and fails the test after 30 seconds.
func requireClosed(tb testing.TB, done <-chan struct{}, msg string, args ...any) {
	tb.Helper()
	select {
	case <-done:
	case <-time.After(30 * time.Second):
		require.FailNow(tb, "not within 30 s: "+fmt.Sprintf(msg, args...))
	}
}

// cancelled returns a context that has ended.
func cancelled() context.Context {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	return ctx
}

// within makes a call and returns its error. It fails the test if the call takes longer than the bound.
func within(tb testing.TB, bound time.Duration, call func() error) error {
	tb.Helper()
	began := time.Now()
	err := etcdtest.Go(call).Wait(tb)
	require.Less(tb, time.Since(began), bound, "the call took too long")
	return err
}

// soon returns the error of a call that has to return at once. The test fails after four seconds, which allow for a busy
// machine.
func soon(tb testing.TB, call *etcdtest.Call) error {
	tb.Helper()
	select {
	case <-call.Done():
	case <-time.After(4 * time.Second):
		require.FailNow(tb, "it should have returned")
	}
	return call.Err()
}

// requireOurPanic requires that f panics with a message of this package.
func requireOurPanic(tb testing.TB, bug func()) {
	tb.Helper()
	defer func() {
		tb.Helper()
		text := fmt.Sprint(recover())
		require.True(tb, strings.HasPrefix(text, "concurrency: "), "the panic is %q", text)
	}()
	bug()
}

// remote returns the test of a bubble, and a client with its network.
func remote(b *virtual.Bubble) (*testing.T, *clientv3.Client, *virtual.Network) {
	c, n := b.Client("client")
	return b.T(), c, n
}

// lockTest is a test of one lock.
type lockTest struct {
	name    string
	client  *clientv3.Client
	faults  *fault.Faults // of client
	session *concurrency.Session
	mutex   *concurrency.Mutex
	outside *clientv3.Client // another client, without faults
}

func newLockTest(tb testing.TB, opts ...concurrency.SessionOption) *lockTest {
	tb.Helper()
	return lockTestOn(tb, server(tb), opts...)
}

// lockTestOn is newLockTest on a cluster other than the shared one.
func lockTestOn(tb testing.TB, on *etcdtest.Cluster, opts ...concurrency.SessionOption) *lockTest {
	tb.Helper()
	l := &lockTest{name: prefix(tb), client: on.Client(tb), outside: on.Client(tb)}
	l.faults = counted(tb, l.client)
	l.session = session(tb, l.client, opts...)
	l.mutex = l.handle()
	return l
}

// remoteLockTest is lockTestOn with a proxy between the client and the server.
func remoteLockTest(tb testing.TB, own *etcdtest.Cluster, opts ...concurrency.SessionOption) (*fault.Proxy, *lockTest) {
	tb.Helper()
	p, c := proxied(tb, own)
	l := &lockTest{name: prefix(tb), client: c, outside: own.Client(tb), faults: counted(tb, c)}
	l.session = session(tb, c, opts...)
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

// owns reports whether IsOwner of a handle is true in a transaction.
func (l *lockTest) owns(tb testing.TB, m *concurrency.Mutex) bool {
	tb.Helper()
	resp, err := l.outside.Txn(context.Background()).If(m.IsOwner()).Commit()
	require.NoError(tb, err)
	return resp.Succeeded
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
// gets the answer.
func (l *lockTest) givesUp(tb testing.TB, n int, take func(context.Context) error) {
	tb.Helper()
	join := l.faults.HoldAnswer(fault.Txn, 1)
	ctx, cancel := context.WithCancel(tb.Context())
	call := etcdtest.Go(func() error { return take(ctx) })
	requireClosed(tb, join.Reached(), "the join")
	l.waitKeys(tb, n)
	cancel()
	require.Equal(tb, context.Canceled, call.Wait(tb))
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

// watchSpy is a Watcher that records the contexts of watches.
type watchSpy struct {
	clientv3.Watcher
	mu   sync.Mutex // guards ctxs
	ctxs []context.Context
}

func (w *watchSpy) Watch(ctx context.Context, key string, opts ...clientv3.OpOption) clientv3.WatchChan {
	w.mu.Lock()
	w.ctxs = append(w.ctxs, ctx)
	w.mu.Unlock()
	return w.Watcher.Watch(ctx, key, opts...)
}

func (w *watchSpy) all() []context.Context {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.ctxs
}

// late is a KV whose next transaction reaches the server only when land is called, after its caller has given up.
type late struct {
	clientv3.KV
	err  error      // returned to the caller; nil: it waits until its context ends
	mu   sync.Mutex // guards held and next
	held clientv3.Txn
	next bool // the next transaction is late
}

func (l *late) Txn(ctx context.Context) clientv3.Txn {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.next {
		return l.KV.Txn(ctx)
	}
	l.next = false
	return &lateTxn{Txn: l.KV.Txn(context.WithoutCancel(ctx)), ctx: ctx, late: l}
}

// land sends the transaction to the server.
func (l *late) land(tb testing.TB) *clientv3.TxnResponse {
	tb.Helper()
	l.mu.Lock()
	txn := l.held
	l.mu.Unlock()
	resp, err := txn.Commit()
	require.NoError(tb, err)
	return resp
}

// sent reports whether the caller has sent the transaction.
func (l *late) sent() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.held != nil
}

type lateTxn struct {
	clientv3.Txn
	ctx  context.Context
	late *late
}

func (t *lateTxn) If(cmps ...clientv3.Cmp) clientv3.Txn { t.Txn = t.Txn.If(cmps...); return t }

func (t *lateTxn) Then(ops ...clientv3.Op) clientv3.Txn { t.Txn = t.Txn.Then(ops...); return t }

func (t *lateTxn) Else(ops ...clientv3.Op) clientv3.Txn { t.Txn = t.Txn.Else(ops...); return t }

func (t *lateTxn) Commit() (*clientv3.TxnResponse, error) {
	t.late.mu.Lock()
	t.late.held = t.Txn
	t.late.mu.Unlock()
	if t.late.err != nil {
		return nil, t.late.err
	}
	<-t.ctx.Done()
	return nil, t.ctx.Err()
}

// rw returns another handle of the session.
func (l *lockTest) rw() *concurrency.RWMutex { return concurrency.NewRWMutex(l.session, l.name) }

// permit returns a handle of a semaphore of n on the session.
func (l *lockTest) permit(n int) *concurrency.Semaphore {
	return concurrency.NewSemaphore(l.session, l.name, n)
}

// lines is a test of several locks.
type lines struct {
	*lockTest
}

func newLines(tb testing.TB) lines {
	tb.Helper()
	return lines{newLockTest(tb)}
}

// all reports whether all comparisons of IsOwner are true in a transaction.
func (l lines) all(tb testing.TB, m *concurrency.MultiMutex) bool {
	tb.Helper()
	resp, err := l.outside.Txn(context.Background()).If(m.IsOwner()...).Commit()
	require.NoError(tb, err)
	return resp.Succeeded
}

// holder is a Mutex or an Election, for tests of what both have in common.
type holder struct {
	accessors
	take     func(context.Context) error
	giveBack func(context.Context) error
	owns     func() clientv3.Cmp
	during   func(context.Context, func(context.Context) error) error // Do or Lead
	released error                                                    // the cause of Ctx after giveBack
}

type accessors interface {
	Ctx() context.Context
	Key() string
	Rev() int64
}

func lockOf(s *concurrency.Session, name string) holder {
	m := concurrency.NewMutex(s, name)
	return holder{m, m.Lock, m.Unlock, m.IsOwner, m.Do, concurrency.ErrLockReleased}
}

func leadershipOf(s *concurrency.Session, name string) holder {
	e := concurrency.NewElection(s, name)
	campaign := func(ctx context.Context) error { return e.Campaign(ctx, "value") }
	lead := func(ctx context.Context, work func(context.Context) error) error {
		return e.Lead(ctx, "value", work)
	}
	return holder{e, campaign, e.Resign, e.IsLeader, lead, concurrency.ErrElectionNotLeader}
}

// eachKind runs a test with a Mutex and with an Election.
func eachKind(t *testing.T, test func(t *testing.T, kind func(*concurrency.Session, string) holder)) {
	t.Helper()
	t.Parallel()
	t.Run("lock", func(t *testing.T) {
		t.Parallel()
		test(t, lockOf)
	})
	t.Run("leadership", func(t *testing.T) {
		t.Parallel()
		test(t, leadershipOf)
	})
}

// taken returns a lock and the handle that holds it.
func taken(
	tb testing.TB, kind func(*concurrency.Session, string) holder, opts ...concurrency.SessionOption,
) (*lockTest, holder) {
	tb.Helper()
	l := newLockTest(tb, opts...)
	h := kind(l.session, l.name)
	require.NoError(tb, h.take(context.Background()))
	return l, h
}

// cause waits for the end of ctx and returns its cause.
func cause(tb testing.TB, ctx context.Context) error {
	tb.Helper()
	requireClosed(tb, ctx.Done(), "the end of a context")
	require.Error(tb, ctx.Err())
	return context.Cause(ctx)
}

var errWork = errors.New("the work has failed")

// mustNotRun returns a function that must not be called.
func mustNotRun(tb testing.TB) func(context.Context) error {
	return func(context.Context) error {
		tb.Error("work was run")
		return nil
	}
}

// mustNotLead returns a work function that fails the test if it is called.
func mustNotLead(tb testing.TB) func(context.Context, *concurrency.Election) error {
	return func(ctx context.Context, _ *concurrency.Election) error { return mustNotRun(tb)(ctx) }
}

// electionFixture is a test of one election.
type electionFixture struct {
	name     string
	client   *clientv3.Client
	faults   *fault.Faults // of client
	session  *concurrency.Session
	election *concurrency.Election
	outside  *clientv3.Client // another client, without faults
}

func newElectionFixture(tb testing.TB, c *etcdtest.Cluster) *electionFixture {
	tb.Helper()
	return newElectionFixtureOf(tb, c.Client(tb), c.Client(tb))
}

// newElectionFixtureOf is newElectionFixture for clients in virtual time.
func newElectionFixtureOf(tb testing.TB, client, outside *clientv3.Client) *electionFixture {
	tb.Helper()
	b := &electionFixture{name: prefix(tb), client: client, outside: outside}
	b.faults = counted(tb, b.client)
	b.session = session(tb, b.client)
	b.election = b.handle()
	return b
}

// handle returns another handle of the session.
func (b *electionFixture) handle() *concurrency.Election {
	return concurrency.NewElection(b.session, b.name)
}

// rival returns a handle of another session on the outside client.
func (b *electionFixture) rival(tb testing.TB) *concurrency.Election {
	tb.Helper()
	return concurrency.NewElection(session(tb, b.outside), b.name)
}

// wins makes e the leader.
func (b *electionFixture) wins(tb testing.TB, e *concurrency.Election, value string) {
	tb.Helper()
	require.NoError(tb, e.Campaign(context.Background(), value))
}

// waits starts a Campaign and returns when there are n candidates.
func (b *electionFixture) waits(
	tb testing.TB, ctx context.Context, e *concurrency.Election, value string, n int,
) *etcdtest.Call {
	tb.Helper()
	call := etcdtest.Go(func() error { return e.Campaign(ctx, value) })
	b.waitKeys(tb, n)
	return call
}

// waitKeys waits until there are n candidates.
func (b *electionFixture) waitKeys(tb testing.TB, n int) []*mvccpb.KeyValue {
	tb.Helper()
	return etcdtest.WaitKeys(tb, b.outside, b.name+"/", n)
}

// head returns the key of the leader at a revision; 0 is the present.
func (b *electionFixture) head(tb testing.TB, rev int64) *mvccpb.KeyValue {
	tb.Helper()
	opts := append(clientv3.WithFirstCreate(), clientv3.WithRev(rev))
	resp, err := b.outside.Get(context.Background(), b.name+"/", opts...)
	require.NoError(tb, err)
	require.Len(tb, resp.Kvs, 1)
	return resp.Kvs[0]
}

// leads checks that e leads with the value.
func (b *electionFixture) leads(tb testing.TB, e *concurrency.Election, value string) {
	tb.Helper()
	kv := b.head(tb, 0)
	require.Equal(tb, e.Key(), string(kv.Key))
	require.Equal(tb, e.Rev(), kv.CreateRevision)
	require.Equal(tb, value, string(kv.Value))
}

// delete deletes a key with the outside client.
func (b *electionFixture) delete(tb testing.TB, key string) {
	tb.Helper()
	resp, err := b.outside.Delete(context.Background(), key)
	require.NoError(tb, err)
	require.EqualValues(tb, 1, resp.Deleted)
}

// partitionedCluster is a cluster of three members, one of which can be cut off from the others.
type partitionedCluster struct {
	*etcdtest.Cluster
	member   int              // the one that can be cut off
	mainland *clientv3.Client // a client of the others
}

// newPartitionedCluster starts the cluster. The member is the leader or a follower.
func newPartitionedCluster(tb testing.TB, leader bool) *partitionedCluster {
	tb.Helper()
	c := etcdtest.New(tb, etcdtest.Members(3), etcdtest.PeerProxies())
	member := c.Leader()
	if !leader {
		member = (member + 1) % 3
	}
	others := slices.Delete(c.Endpoints(), member, member+1)
	return &partitionedCluster{Cluster: c, member: member, mainland: c.Dial(tb, others...)}
}

// margin is the safety margin of the sessions on the island. It keeps the order of events that tests check, even if a busy
// machine is late by less than that.
const margin = time.Second

func (i *partitionedCluster) options() []concurrency.SessionOption {
	return []concurrency.SessionOption{concurrency.WithTTL(4), concurrency.WithSafetyMargin(margin)}
}

// lockTest returns a test whose client is connected to the member, and whose outside client is connected to the others.
func (i *partitionedCluster) lockTest(tb testing.TB) *lockTest {
	tb.Helper()
	l := &lockTest{name: prefix(tb), client: i.MemberClient(tb, i.member), outside: i.mainland}
	l.faults = counted(tb, l.client)
	l.session = session(tb, l.client, i.options()...)
	l.mutex = l.handle()
	return l
}

// part cuts the member off until rejoin or the end of the test.
func (i *partitionedCluster) part(tb testing.TB) {
	tb.Helper()
	require.NoError(tb, i.Isolate(i.member))
	tb.Cleanup(func() { i.Rejoin(i.member) }) // sessions and clients are closed after that
}

func (i *partitionedCluster) rejoin(tb testing.TB) {
	tb.Helper()
	require.NoError(tb, i.Rejoin(i.member))
}

// eachPartition runs a test with a follower that is cut off, and with a leader, which steps down only after an election timeout.
// It needs embedded members.
func eachPartition(t *testing.T, test func(t *testing.T, i *partitionedCluster)) {
	t.Helper()
	if !server(t).Embedded() {
		return
	}
	for where, leader := range map[string]bool{"a follower": false, "the leader": true} {
		t.Run("on "+where, func(t *testing.T) {
			t.Parallel()
			test(t, newPartitionedCluster(t, leader))
		})
	}
}

// levels lists the isolation levels with their properties.
var levels = []struct {
	name                             string
	level                            concurrency.Isolation
	snapshot, checkReads, checkBlind bool
}{
	{"SerializableSnapshot", concurrency.SerializableSnapshot, true, true, true},
	{"Serializable", concurrency.Serializable, true, true, false},
	{"RepeatableReads", concurrency.RepeatableReads, false, true, false},
	{"ReadCommitted", concurrency.ReadCommitted, false, false, false},
}

// stmFixture is a test of transactions. All of its keys begin with its name.
type stmFixture struct {
	name    string
	cluster *etcdtest.Cluster
	client  *clientv3.Client
	faults  *fault.Faults    // of client
	outside *clientv3.Client // another client, without faults
}

func newSTMFixture(tb testing.TB, c *etcdtest.Cluster) *stmFixture {
	tb.Helper()
	s := &stmFixture{name: prefix(tb), cluster: c, client: c.Client(tb), outside: c.Client(tb)}
	s.faults = counted(tb, s.client)
	return s
}

// key returns the full name of a key.
func (s *stmFixture) key(k string) string { return s.name + "/" + k }

// keys returns the full names of the keys 0 to n-1.
func (s *stmFixture) keys(n int) []string {
	keys := make([]string, n)
	for i := range keys {
		keys[i] = s.key(strconv.Itoa(i))
	}
	return keys
}

// put writes pairs of keys and values with the outside client, in one transaction, and returns its revision.
func (s *stmFixture) put(tb testing.TB, pairs ...string) int64 {
	tb.Helper()
	var ops []clientv3.Op
	for pair := range slices.Chunk(pairs, 2) {
		ops = append(ops, clientv3.OpPut(s.key(pair[0]), pair[1]))
	}
	resp, err := s.outside.Txn(context.Background()).Then(ops...).Commit()
	require.NoError(tb, err)
	return resp.Header.Revision
}

// del deletes a key with the outside client.
func (s *stmFixture) del(tb testing.TB, k string) {
	tb.Helper()
	resp, err := s.outside.Delete(context.Background(), s.key(k))
	require.NoError(tb, err)
	require.EqualValues(tb, 1, resp.Deleted)
}

// kv returns a key from the store, or nil if it does not exist.
func (s *stmFixture) kv(tb testing.TB, k string) *mvccpb.KeyValue {
	tb.Helper()
	resp, err := s.outside.Get(context.Background(), s.key(k))
	require.NoError(tb, err)
	if len(resp.Kvs) == 0 {
		return nil
	}
	return resp.Kvs[0]
}

// value returns the value of a key in the store, or "" if the key does not exist.
func (s *stmFixture) value(tb testing.TB, k string) string {
	tb.Helper()
	return string(s.kv(tb, k).GetValue())
}

// shown returns each key, without the name of the space, and its value as "key=value".
func (s *stmFixture) shown(kvs []*mvccpb.KeyValue) (pairs []string) {
	for _, kv := range kvs {
		pairs = append(pairs, strings.TrimPrefix(string(kv.Key), s.key(""))+"="+string(kv.Value))
	}
	return pairs
}

// run runs apply as a transaction, which has to succeed, and returns the number of its attempts. The attempts are numbered
// from 1.
func (s *stmFixture) run(
	tb testing.TB, apply func(stm concurrency.STM, attempt int), opts ...concurrency.STMOption,
) (attempts int) {
	tb.Helper()
	resp, err := concurrency.NewSTM(s.client, func(stm concurrency.STM) error {
		attempts++
		apply(stm, attempts)
		return nil
	}, opts...)
	require.NoError(tb, err)
	require.True(tb, resp.Succeeded)
	return attempts
}

// interfere changes a key with the outside client.
func (s *stmFixture) interfere(tb testing.TB, k, how string) {
	tb.Helper()
	switch how {
	case "put":
		s.put(tb, k, "changed")
	case "same":
		s.put(tb, k, s.value(tb, k))
	case "del":
		s.del(tb, k)
	case "again":
		old := s.value(tb, k)
		s.del(tb, k)
		s.put(tb, k, old)
	case "other":
		s.put(tb, k+" other", "changed")
	}
}

// write returns the function of a transaction that writes the keys.
func write(keys []string) func(stm concurrency.STM) error {
	return func(stm concurrency.STM) error {
		for _, key := range keys {
			stm.Put(key, "v")
		}
		return nil
	}
}

var errOwn = errors.New("the function's own")

// The benchmarks run the same operation with this package and with upstream's. "go tool benchstat -col /pkg" compares them.
// The numbers of allocations include those of the embedded server. With ETCD_BINARY they are only those of the client.

// operation returns a function that does one iteration with the client.
type operation func(b *testing.B, client *clientv3.Client, name string) func(context.Context) error

// compare runs a benchmark with both packages.
func compare(b *testing.B, ours, theirs operation) {
	for _, pkg := range []struct {
		name string
		make operation
	}{{"upstream", theirs}, {"ours", ours}} {
		b.Run("pkg="+pkg.name, func(b *testing.B) {
			do := pkg.make(b, client(b), prefix(b))
			require.NoError(b, do(b.Context())) // connects
			b.ReportAllocs()
			for b.Loop() {
				if err := do(b.Context()); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}

func upstreamSession(b *testing.B, client *clientv3.Client) *upstream.Session {
	b.Helper()
	s, err := upstream.NewSession(client)
	require.NoError(b, err)
	b.Cleanup(func() { s.Close() })
	return s
}

// cycle returns a function that calls take and then give.
func cycle(take, give func(context.Context) error) func(context.Context) error {
	return func(ctx context.Context) error {
		if err := take(ctx); err != nil {
			return err
		}
		return give(ctx)
	}
}

// requireExpired requires the error of an expired session. Types that upstream does not have return one that matches
// both errors with which programs recognise that.
func requireExpired(tb testing.TB, err error) {
	tb.Helper()
	require.ErrorIs(tb, err, concurrency.ErrSessionExpired)
	require.ErrorIs(tb, err, rpctypes.ErrLeaseNotFound)
}

// plain is a Mutex of one of the packages, with a session and a client of its own.
type plain struct {
	mutex interface {
		Lock(ctx context.Context) error
		TryLock(ctx context.Context) error
		Unlock(ctx context.Context) error
	}
	faults  *fault.Faults
	session interface{ Close() error }
}

// plainOf returns a Mutex of one of the packages for the same lock.
func (l *lockTest) plainOf(tb testing.TB, ofUpstream bool) plain {
	tb.Helper()
	c := client(tb)
	p := plain{faults: counted(tb, c)}
	if ofUpstream {
		s, err := upstream.NewSession(c)
		require.NoError(tb, err)
		tb.Cleanup(func() { s.Close() })
		p.mutex, p.session = upstream.NewMutex(s, l.name), s
	} else {
		s := session(tb, c)
		p.mutex, p.session = concurrency.NewMutex(s, l.name), s
	}
	return p
}

// watching waits until the client has started more than n watches.
func (p plain) watching(tb testing.TB, n int) {
	tb.Helper()
	etcdtest.Eventually(tb, func() bool { return p.faults.Count(fault.Watch) > n }, "more than %d watches", n)
}

// eachMutex runs a test with a plain Mutex of this package, and with one of upstream's.
func eachMutex(t *testing.T, test func(t *testing.T, l *lockTest, m plain)) {
	t.Helper()
	t.Parallel()
	for which, ofUpstream := range map[string]bool{"here": false, "upstream": true} {
		t.Run(which, func(t *testing.T) {
			t.Parallel()
			l := newLockTest(t)
			test(t, l, l.plainOf(t, ofUpstream))
		})
	}
}

// blocked is a call that waits for n keys of another session.
type blocked struct {
	*lockTest
	n      int
	call   *etcdtest.Call
	cancel context.CancelFunc // ends the context of the call
	again  func(context.Context) error
}

// blocks starts take, which has to wait for n keys, and returns when it has started the given number of watches.
func (l *lockTest) blocks(tb testing.TB, n, watches int, take func(context.Context) error) blocked {
	tb.Helper()
	bound, cancel := context.WithCancel(tb.Context())
	tb.Cleanup(cancel)
	call := l.waits(tb, n+1, func() error { return take(bound) })
	l.watched(tb, watches)
	return blocked{l, n, call, cancel, take}
}

// waitEnds tests what ends the wait of a kind of handle.
func waitEnds(t *testing.T, begin func(*testing.T) blocked) {
	t.Helper()
	t.Run("with ctx, and leaves nothing", func(t *testing.T) {
		t.Parallel()
		b := begin(t)
		b.cancel()
		require.Equal(t, context.Canceled, b.call.Wait(t))
		require.Len(t, etcdtest.Keys(t, b.outside, b.name+"/"), b.n)
	})
	t.Run("when its key is deleted", func(t *testing.T) {
		t.Parallel()
		b := begin(t)
		for _, kv := range etcdtest.Keys(t, b.outside, b.name+"/") {
			if kv.Lease == int64(b.session.Lease()) {
				b.delete(t, string(kv.Key))
			}
		}
		require.Equal(t, concurrency.ErrSessionExpired, b.call.Wait(t))
		require.NoError(t, b.session.Ctx().Err())
	})
	t.Run("when its lease is revoked", func(t *testing.T) {
		t.Parallel()
		b := begin(t)
		_, err := b.outside.Revoke(t.Context(), b.session.Lease())
		require.NoError(t, err)
		require.Equal(t, concurrency.ErrSessionExpired, b.call.Wait(t))
		require.Error(t, b.session.Ctx().Err())
		requireExpired(t, b.again(t.Context()))
	})
}
