package concurrencytest_test

import (
	"context"
	"errors"
	"net"
	"path"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/stats"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/concurrencytest"
	"example.com/etcd/concurrency/failover"
)

func TestClient_InterceptorsRun(t *testing.T) {
	for name, options := range map[string]func(*counter) []grpc.DialOption{
		"single": func(c *counter) []grpc.DialOption {
			return []grpc.DialOption{grpc.WithUnaryInterceptor(c.unary), grpc.WithStreamInterceptor(c.stream)}
		},
		"chained":  (*counter).chained,
		"passive":  func(c *counter) []grpc.DialOption { return concurrency.Passive(c.chained()...) },
		"failover": func(c *counter) []grpc.DialOption { return append(c.chained(), failover.DialOptions()...) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
				var c counter
				lockThroughFaults(t, etcd, options(&c)...)
				require.Positive(t, c.txns.Load())
				require.Positive(t, c.watches.Load())
			})
		})
	}
}

func TestClient_CallsShareAsInProduction(t *testing.T) {
	const calls = 64
	noWork := func(context.Context, *concurrency.Held) error { return nil }
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		// Each transaction that writes takes a revision.
		writes := func(opts ...grpc.DialOption) int64 {
			client, network := etcd.Client(opts...)
			network.SetLatency(time.Millisecond)
			locks := concurrency.NewLocks(client)
			defer locks.Close(t.Context())

			before := put(t, client)
			var wg sync.WaitGroup
			for i := range calls {
				wg.Go(func() { assert.NoError(t, locks.Do(t.Context(), strconv.Itoa(i), noWork)) })
			}
			wg.Wait()
			return put(t, client) - before - 1
		}

		own := new(counter).chained()
		assert.EqualValues(t, 2*calls, writes(own...), "interceptors")
		assert.EqualValues(t, 2*calls, writes(grpc.WithStatsHandler(unused{t: t})), "a stats handler")
		assert.Less(t, writes(), int64(2*calls), "no options")
		assert.Less(t, writes(concurrency.Passive(own...)...), int64(2*calls), "passive interceptors")
		assert.Less(t, writes(failover.DialOptions()...), int64(2*calls), "failover")

		blind := grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: time.Minute})
		assert.Less(t, writes(blind), int64(2*calls), "keepalive")
		assert.EqualValues(t, 2*calls, writes(append(failover.DialOptions(), blind)...), "keepalive beside failover")
	})
}

func TestClient_TransportOptionsHaveNoEffect(t *testing.T) {
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		u := unused{t: t}
		for _, option := range []grpc.DialOption{
			grpc.WithStatsHandler(u),
			grpc.WithPerRPCCredentials(u),
			grpc.WithContextDialer(u.dial),
			grpc.WithTransportCredentials(credentials.NewTLS(nil)),
			grpc.WithTransportCredentials(insecure.NewCredentials()),
			grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 10 * time.Second, Timeout: time.Nanosecond}),
			grpc.WithDefaultCallOptions(grpc.MaxCallSendMsgSize(1), grpc.MaxCallRecvMsgSize(1)),
			grpc.WithDefaultServiceConfig(`{"methodConfig": [{"name": [{}], "timeout": "0s"}]}`),
			grpc.WithBlock(), //nolint:staticcheck // programs still pass it
		} {
			lockThroughFaults(t, etcd, option)
		}
	})
}

func TestClient_ConnectCallsNoDialer(t *testing.T) {
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		client, _ := etcd.Client(grpc.WithContextDialer(unused{t: t}.dial))
		conn := client.ActiveConnection()
		conn.Connect()
		for state := conn.GetState(); state != connectivity.TransientFailure; state = conn.GetState() {
			conn.WaitForStateChange(t.Context(), state)
		}
		put(t, client)
	})
}

func TestClient_InvalidOptionPanics(t *testing.T) {
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		require.Panics(t, func() { etcd.Client(grpc.WithDefaultServiceConfig("{")) })
	})
}

func TestClient_NilOptionPanics(t *testing.T) {
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		require.PanicsWithValue(t, "concurrency: Server.Client: nil option", func() { etcd.Client(grpc.WithUserAgent("a"), nil) })
	})
}

// lockThroughFaults lets a client with the options wait for a lock during a disconnection and a restart, and lose it in a stall.
func lockThroughFaults(t *testing.T, etcd *concurrencytest.Server, opts ...grpc.DialOption) {
	other, _ := etcd.Client()
	others := concurrency.NewLocks(other)
	defer others.Close(t.Context())
	held, err := others.Acquire(t.Context(), "lock")
	require.NoError(t, err)

	client, network := etcd.Client(opts...)
	network.SetLatency(time.Millisecond)
	locks := concurrency.NewLocks(client)
	defer locks.Close(t.Context())
	done := make(chan error, 1)
	go func() {
		done <- locks.Do(t.Context(), "lock", func(ctx context.Context, _ *concurrency.Held) error {
			network.Stall(2 * time.Minute)
			<-ctx.Done()
			return ctx.Err()
		})
	}()

	time.Sleep(time.Second) // in virtual time, until the call is blocked
	network.Disconnect()
	etcd.Restart(time.Second)
	require.NoError(t, held.Release(t.Context()))
	require.ErrorIs(t, <-done, concurrency.ErrLockLost)
}

// A counter has interceptors that count transactions and watch streams.
type counter struct{ txns, watches atomic.Int64 }

func (c *counter) chained() []grpc.DialOption {
	return []grpc.DialOption{grpc.WithChainUnaryInterceptor(c.unary), grpc.WithChainStreamInterceptor(c.stream)}
}

func (c *counter) unary(
	ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
) error {
	if path.Base(method) == "Txn" {
		c.txns.Add(1)
	}
	return invoke(ctx, method, req, reply, cc, opts...)
}

func (c *counter) stream(
	ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer, opts ...grpc.CallOption,
) (grpc.ClientStream, error) {
	if path.Base(method) == "Watch" {
		c.watches.Add(1)
	}
	return open(ctx, desc, cc, method, opts...)
}

// unused is a stats handler, per-RPC credentials and a dialer. It fails the test if gRPC uses it.
type unused struct {
	stats.Handler
	t *testing.T
}

func (u unused) TagRPC(ctx context.Context, _ *stats.RPCTagInfo) context.Context {
	u.t.Error("the stats handler was called")
	return ctx
}

func (unused) RequireTransportSecurity() bool { return true }

func (u unused) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	u.t.Error("the credentials were asked")
	return nil, errors.ErrUnsupported
}

func (u unused) dial(context.Context, string) (net.Conn, error) {
	u.t.Error("the dialer was called")
	return nil, errors.ErrUnsupported
}
