package api_test

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
	"example.com/etcd/concurrency/internal/retry"
)

// A restoreTest has a client with a password, whose connection outlives a restore as it does behind a proxy.
type restoreTest struct {
	client *clientv3.Client

	tokens  sync.Map // each that etcd has issued, and whether it is ahead of the restored log
	streams sync.Map // of *context.CancelFunc

	loginDelays chan time.Duration // of the next logins
}

func runRestoreTest(t *testing.T, test func(t *testing.T, r *restoreTest)) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, admin, _ := remote(b)
		require.NoError(t, etcdtest.EnableAuth(t.Context(), admin, "secret", nil))

		r := &restoreTest{loginDelays: make(chan time.Duration, 2)}
		cfg := connectionTo(b, r.intercept)
		cfg.Username, cfg.Password = "root", "secret"
		cfg.DialOptions = append(cfg.DialOptions, grpc.WithChainStreamInterceptor(r.noteStream))
		r.client, _ = countingClient(t, cfg)
		test(t, r)
	})
}

// holdTokens makes the server hold each request with a token that it has issued so far. That is all that a client sees
// of a restore if the former members hang.
func (r *restoreTest) holdTokens() {
	for token := range r.tokens.Range {
		r.tokens.Store(token, true)
	}
}

// restore also ends all streams.
func (r *restoreTest) restore() {
	r.holdTokens()
	for cancel := range r.streams.Range {
		(*cancel.(*context.CancelFunc))()
	}
}

func (r *restoreTest) noteStream(
	ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn, method string, open grpc.Streamer, opts ...grpc.CallOption,
) (grpc.ClientStream, error) {
	ctx, cancel := context.WithCancel(ctx)
	r.streams.Store(&cancel, nil)
	return open(ctx, desc, conn, method, opts...)
}

func (r *restoreTest) intercept(ctx context.Context, req any, _ *grpc.UnaryServerInfo, serve grpc.UnaryHandler) (any, error) {
	if _, isLogin := req.(*pb.AuthenticateRequest); isLogin {
		select {
		case delay := <-r.loginDelays:
			retry.Sleep(ctx, delay)
		default:
		}
		resp, err := serve(ctx, req)
		if err == nil {
			r.tokens.Store(resp.(*pb.AuthenticateResponse).Token, false)
		}
		return resp, err
	}

	md, _ := metadata.FromIncomingContext(ctx)
	for _, token := range md.Get(rpctypes.TokenFieldNameGRPC) {
		if ahead, _ := r.tokens.Load(token); ahead == true {
			md.Set(rpctypes.TokenFieldNameGRPC, token+"000000") // its end is the index
		}
	}
	resp, err := serve(metadata.NewIncomingContext(ctx, md), req)
	if ctx.Err() != nil {
		return nil, ctx.Err() // etcd rejects the token now, but over a network that comes too late
	}
	return resp, err
}

func TestRestoredToken_SessionsComeBack(t *testing.T) {
	t.Parallel()
	ttl := concurrency.WithTTL(shortTTL)
	for name, call := range map[string]func(context.Context, *clientv3.Client) error{
		"NewSession": func(ctx context.Context, c *clientv3.Client) error {
			for ctx.Err() == nil {
				if s, err := concurrency.NewSession(c, ttl); err == nil {
					return s.Close()
				}
			}
			return ctx.Err()
		},
		"Locks": func(ctx context.Context, c *clientv3.Client) error {
			locks := concurrency.NewLocks(c, ttl)
			defer locks.Close(ctx)
			return locks.Do(ctx, "lock", noWork)
		},
		"RunLeader": func(ctx context.Context, c *clientv3.Client) error {
			return concurrency.RunLeader(ctx, c, "leader", "", func(context.Context) error { return nil }, ttl)
		},
	} {
		t.Run(name, func(t *testing.T) {
			runRestoreTest(t, func(t *testing.T, r *restoreTest) {
				// The first session opens a stream, which logs in. The second finds that stream open.
				for _, limit := range []time.Duration{shortTTL * time.Second, 3 * shortTTL * time.Second} {
					r.holdTokens()
					ctx, cancel := context.WithTimeout(t.Context(), limit)
					defer cancel()
					require.NoError(t, call(ctx, r.client))
					require.NoError(t, ctx.Err())
					etcdtest.Settle()
				}
			})
		})
	}
}

func TestRestoredToken_LostLoginGetsASpare(t *testing.T) {
	t.Parallel()
	runRestoreTest(t, func(t *testing.T, r *restoreTest) {
		r.holdTokens()
		r.loginDelays <- time.Hour // it goes to a former member that hangs

		ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second) // a login times out after a minute
		defer cancel()
		locks := concurrency.NewLocks(r.client, concurrency.WithTTL(shortTTL))
		defer locks.Close(ctx)
		require.NoError(t, locks.Do(ctx, "lock", noWork))
	})
}

func TestRestoredToken_LoginDuringTheCheckIsEnough(t *testing.T) {
	t.Parallel()
	runRestoreTest(t, func(t *testing.T, r *restoreTest) {
		r.holdTokens()
		r.loginDelays <- 10*time.Second + 500*time.Millisecond // the check begins after a TTL
		r.loginDelays <- 0

		session(t, r.client, concurrency.WithTTL(10))
		time.Sleep(time.Minute)
		require.Len(t, r.loginDelays, 1, "there was a second login")
	})
}

// RunLeader revokes a given lease before it opens another session.
func TestRestoredToken_LeaderWithAGivenLeaseComesBack(t *testing.T) {
	t.Parallel()
	runRestoreTest(t, func(t *testing.T, r *restoreTest) {
		ctx, cancel := context.WithTimeout(t.Context(), 3*shortTTL*time.Second)
		defer cancel()
		given, err := r.client.Grant(ctx, shortTTL)
		require.NoError(t, err)

		terms := 0
		work := func(_ context.Context, e *concurrency.Election) error {
			terms++
			if terms > 1 {
				return nil
			}

			time.Sleep(time.Second) // the streams open and log in
			r.holdTokens()
			return e.Session().CloseContext(cancelled()) // ends the session and leaves its lease, as an outage does
		}
		require.NoError(t, concurrency.RunLeader(ctx, r.client, "leader", "", work, concurrency.WithLease(given.ID)))
		require.Equal(t, 2, terms)
	})
}

func TestRestoredToken_IdleClientLogsInByItself(t *testing.T) {
	t.Parallel()
	for name, wrapped := range map[string]bool{"ordinary": false, "wrapped Lease": true} {
		t.Run(name, func(t *testing.T) {
			runRestoreTest(t, func(t *testing.T, r *restoreTest) {
				if wrapped {
					r.client.Lease = struct{ clientv3.Lease }{r.client.Lease}
				}
				require.NoError(t, session(t, r.client).Close())
				time.Sleep(2 * time.Minute)

				r.restore()
				time.Sleep(time.Second)

				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
				defer cancel()
				_, err := r.client.Grant(ctx, shortTTL)
				require.NoError(t, err)
			})
		})
	}
}
