package api_test

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
	"example.com/etcd/concurrency/internal/retry"
)

// tokenTTL is how long etcd remembers a default auth token that no request carries.
const tokenTTL = 5 * time.Minute

// A tokenTest has two clients with a password. Only the logins of the first are counted and delayed.
type tokenTest struct {
	client, rival *clientv3.Client
	logins        *atomic.Int64
	cut           func() // closes the connection of client

	loginDelay atomic.Int64 // a time.Duration
}

func runTokenTest(t *testing.T, test func(t *testing.T, tt *tokenTest)) {
	t.Parallel()
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, admin, _ := remote(b)
		require.NoError(t, etcdtest.EnableAuth(t.Context(), admin, "secret", nil))

		tt := new(tokenTest)
		cfg, cut := breakableConnectionTo(b, func(ctx context.Context, req any, _ *grpc.UnaryServerInfo, serve grpc.UnaryHandler) (any, error) {
			if _, isLogin := req.(*pb.AuthenticateRequest); isLogin {
				retry.Sleep(ctx, time.Duration(tt.loginDelay.Load()))
			}
			return serve(ctx, req)
		})
		cfg.Username, cfg.Password = "root", "secret"
		tt.client, tt.logins = countingClient(t, cfg)
		tt.cut = cut

		cfg = connectionTo(b, nil)
		cfg.Username, cfg.Password = "root", "secret"
		tt.rival, _ = countingClient(t, cfg)
		test(t, tt)
	})
}

// session returns a session of c, once its stream of renewals has logged in.
func (*tokenTest) session(t *testing.T, c *clientv3.Client, opts ...concurrency.SessionOption) *concurrency.Session {
	s, err := concurrency.NewSession(c, opts...)
	require.NoError(t, err)
	t.Cleanup(func() { s.Close() })
	time.Sleep(time.Second)
	return s
}

// wait makes s wait for a lock, which the rival holds for the given time.
func (tt *tokenTest) wait(t *testing.T, s *concurrency.Session, name string, held time.Duration) {
	theirs, ours := concurrency.NewMutex(tt.session(t, tt.rival), name), concurrency.NewMutex(s, name)
	assert.NoError(t, theirs.Lock(t.Context()))
	time.AfterFunc(held, func() { assert.NoError(t, theirs.Unlock(t.Context())) })
	assert.NoError(t, ours.Lock(t.Context()))
	assert.NoError(t, ours.Unlock(t.Context()))
}

// work sends requests for the given time, as a program does that is in use.
func (tt *tokenTest) work(t *testing.T, d time.Duration) {
	for began := time.Now(); time.Since(began) < d; time.Sleep(tokenTTL / 10) {
		_, err := tt.client.Get(t.Context(), "key")
		require.NoError(t, err)
	}
}

// watch starts a watch of the program, which lasts until the end of the test.
func (tt *tokenTest) watch(t *testing.T) {
	t.Helper()
	resp := <-tt.client.Watch(t.Context(), "config", clientv3.WithCreatedNotify())
	require.NoError(t, resp.Err())
	require.True(t, resp.Created)
}

func TestToken_OfTheProgramsWatchesOutlastsOurStreams(t *testing.T) {
	waitOnce := func(t *testing.T, tt *tokenTest, s *concurrency.Session) { tt.wait(t, s, "lock", time.Second) }
	giveUp := func(t *testing.T, tt *tokenTest, s *concurrency.Session) {
		require.NoError(t, concurrency.NewMutex(tt.session(t, tt.rival), "lock").Lock(t.Context()))
		tt.loginDelay.Store(int64(time.Second))
		ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
		defer cancel()
		require.ErrorIs(t, concurrency.NewMutex(s, "lock").Lock(ctx), context.DeadlineExceeded)
	}
	wrapWatcher := func(c *clientv3.Client) { c.Watcher = struct{ clientv3.Watcher }{c.Watcher} }
	for name, tc := range map[string]struct {
		wrap  func(*clientv3.Client)
		logIn func(*testing.T, *tokenTest, *concurrency.Session)
	}{
		"a wait":                            {logIn: waitOnce},
		"a wait with a wrapped Watcher":     {wrap: wrapWatcher, logIn: waitOnce},
		"a wait that ends during the login": {logIn: giveUp},
		"the same with a wrapped Watcher":   {wrap: wrapWatcher, logIn: giveUp},
		"a wait after the token of our stream has expired": {logIn: func(t *testing.T, tt *tokenTest, s *concurrency.Session) {
			holder := concurrency.NewMutex(s, "held") // its watch keeps the stream open
			require.NoError(t, holder.Lock(t.Context()))
			waitOnce(t, tt, s)
			tt.work(t, tokenTTL+time.Minute)
			waitOnce(t, tt, s)
		}},
		"two streams at once": {logIn: func(t *testing.T, tt *tokenTest, s *concurrency.Session) {
			other := tt.session(t, tt.client, concurrency.WithTTL(30)) // another TTL needs another stream
			tt.loginDelay.Store(int64(100 * time.Millisecond))
			var waits sync.WaitGroup
			waits.Go(func() { tt.wait(t, s, "a", time.Second) })
			waits.Go(func() { tt.wait(t, other, "b", time.Second) })
			waits.Wait()
		}},
	} {
		t.Run(name, func(t *testing.T) {
			runTokenTest(t, func(t *testing.T, tt *tokenTest) {
				if tc.wrap != nil {
					tc.wrap(tt.client)
				}
				s := tt.session(t, tt.client)
				tt.watch(t)

				tt.logins.Store(0)
				tc.logIn(t, tt, s)
				require.Positive(t, tt.logins.Load())

				tt.work(t, tokenTTL+time.Minute)
				tt.watch(t)
				require.NoError(t, s.Ctx().Err())
			})
		})
	}
}

// voidTokens makes etcd reject all tokens that it has issued, as a restart does.
func (tt *tokenTest) voidTokens(t *testing.T) {
	_, err := tt.rival.UserChangePassword(t.Context(), "root", "secret")
	require.NoError(t, err)
}

// observe starts a stream of watches, on a client that has no session and so no other stream.
func (tt *tokenTest) observe(t *testing.T) {
	go func() {
		for range concurrency.LeadersOf(t.Context(), tt.client, "job") {
		}
	}()
}

func TestToken_IsNotKeptAfterABrokenStream(t *testing.T) {
	runTokenTest(t, func(t *testing.T, tt *tokenTest) {
		tt.observe(t)
		time.Sleep(time.Second)
		tt.voidTokens(t)
		tt.logins.Store(0)
		tt.cut()
		time.Sleep(10 * time.Second)
		tt.work(t, time.Second)
		require.EqualValues(t, 1, tt.logins.Load())
	})
}

func TestToken_IsNotKeptIfARequestWaitsForTheLogin(t *testing.T) {
	runTokenTest(t, func(t *testing.T, tt *tokenTest) {
		tt.loginDelay.Store(int64(500 * time.Millisecond))
		tt.logins.Store(0)
		tt.observe(t)
		time.Sleep(100 * time.Millisecond)
		require.EqualValues(t, 1, tt.logins.Load(), "the stream is not logging in")

		tt.voidTokens(t)
		_, err := concurrency.Inspect(t.Context(), tt.client, "lock")
		require.NoError(t, err)
		require.EqualValues(t, 1, tt.logins.Load())
	})
}
