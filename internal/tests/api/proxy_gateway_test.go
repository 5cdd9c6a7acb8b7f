package api_test

import (
	"context"
	"crypto/tls"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// errNotFound is what gRPC makes of the status 404.
var errNotFound = status.Error(codes.Unimplemented,
	`unexpected HTTP status code received from server: 404 (Not Found); transport: received unexpected content-type "text/plain"`)

// behindGateway returns a client whose gateway fails requests and new streams with err while down is set.
func behindGateway(b *virtual.Bubble, name string, err error) (c *clientv3.Client, network *virtual.Network, down *atomic.Bool) {
	down = new(atomic.Bool)
	c, network = b.Client(name, grpc.WithChainUnaryInterceptor(func(
		ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
	) error {
		if down.Load() {
			return err
		}
		return invoke(ctx, method, req, reply, cc, opts...)
	}), grpc.WithChainStreamInterceptor(func(
		ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer, opts ...grpc.CallOption,
	) (grpc.ClientStream, error) {
		if down.Load() {
			return nil, err
		}
		return open(ctx, desc, cc, method, opts...)
	}))
	return c, network, down
}

func TestGateway_RestartEndsNoTermAndNoWait(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t := b.T()
		c, network, down := behindGateway(b, "client", errNotFound)
		first, stopFirst := runWithStatus(t, c, "first")
		defer stopFirst()
		second, stopSecond := runWithStatus(t, c, "second")
		defer stopSecond()
		b.Sleep(time.Second)
		term := first.Leader()

		down.Store(true)
		network.Cut()
		b.Sleep(3 * time.Second)
		down.Store(false)
		b.Sleep(time.Minute)
		requireStatus(t, first, true, "first")
		require.Equal(t, term.Rev, first.Leader().Rev)
		require.NoError(t, second.Health())
		stopFirst()
		etcdtest.Settle()
		requireStatus(t, second, true, "second")
	})
}

func TestGateway_WrongAddressShowsTheStatus(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t := b.T()
		c, _, down := behindGateway(b, "client", errNotFound)
		down.Store(true)
		candidate, stop := runWithStatus(t, c, "mine")
		defer stop()
		require.ErrorContains(t, candidate.Health(), "404 (Not Found)")
		locks := concurrency.NewLocks(c)
		defer locks.Close(t.Context())
		err := locks.Do(t.Context(), "lock", noWork, concurrency.MaxWait(time.Second))
		require.ErrorIs(t, err, concurrency.ErrUnavailable)
		require.ErrorContains(t, err, "404 (Not Found)")
		require.ErrorContains(t, locks.Health(), "404 (Not Found)")
		_, err = concurrency.NewSession(c, concurrency.WithTTL(5))
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.Equal(t, 1, strings.Count(err.Error(), "404 (Not Found)"), err)

		down.Store(false)
		b.Sleep(time.Second)
		requireStatus(t, candidate, true, "mine")
	})
}

// The status has the code with which a test double says that it lacks a method.
func TestGateway_WrappedLeaseIsNoTestDouble(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t := b.T()
		c, _, down := behindGateway(b, "client", errNotFound)
		counted(t, c)
		given := granted(t, c, 30)
		down.Store(true)
		time.AfterFunc(time.Second, func() { down.Store(false) })
		require.Equal(t, 30*time.Second, session(t, c, concurrency.WithLease(given)).TTL())
	})
}

func TestGateway_UntrustedCertificateIsNamed(t *testing.T) {
	t.Parallel()
	gateway := httptest.NewUnstartedServer(http.NotFoundHandler())
	gateway.EnableHTTP2, gateway.Config.ErrorLog = true, log.New(io.Discard, "", 0)
	gateway.StartTLS()
	defer gateway.Close()
	cfg := etcdtest.ClientConfig(gateway.URL)
	cfg.TLS, cfg.DialTimeout = &tls.Config{MinVersion: tls.VersionTLS12}, 0
	c, err := clientv3.New(cfg)
	require.NoError(t, err)
	defer c.Close()

	const reason = "x509: certificate signed by unknown authority"
	candidate, stop := runWithStatus(t, c, "mine")
	defer stop()
	etcdtest.Eventually(t, func() bool { return strings.Contains(candidate.Health().Error(), reason) }, "Health names the reason")
	require.ErrorContains(t, whyNewSessionWaits(t, c, concurrency.WithTTL(1)), reason)
}
