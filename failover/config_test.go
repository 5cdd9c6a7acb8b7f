package failover_test

import (
	"context"
	"crypto/ed25519"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"math/big"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.opentelemetry.io/contrib/instrumentation/google.golang.org/grpc/otelgrpc"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/failover"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/clientkind"
)

func TestTLS(t *testing.T) {
	public, key, err := ed25519.GenerateKey(nil)
	require.NoError(t, err)
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), DNSNames: []string{"member0", "member1", "member2"}, NotAfter: time.Now(),
	}
	der, err := x509.CreateCertificate(nil, template, template, public, key)
	require.NoError(t, err)
	cert, err := x509.ParseCertificate(der)
	require.NoError(t, err)
	roots := x509.NewCertPool()
	roots.AddCert(cert)
	certs := []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}}
	inVirtualTime(t, func(t *testing.T, c *cluster) { // whose clock begins in the year 2000
		client := c.client(func(config *clientv3.Config) { config.TLS = &tls.Config{RootCAs: roots, Certificates: certs} })
		c.inUse(client).set(frozen)
		within(t, moveTime, get(client))
	}, grpc.Creds(credentials.NewTLS(&tls.Config{Certificates: certs, ClientAuth: tls.RequireAnyClientCert})))
}

func TestInterceptorsAndTracesSeeNoProbes(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		var results []error
		record := func(
			ctx context.Context, method string, req, resp any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
		) error {
			err := invoke(ctx, method, req, resp, cc, opts...)
			results = append(results, err)
			return err
		}
		spans := tracetest.NewSpanRecorder()
		traces := otelgrpc.WithTracerProvider(sdktrace.NewTracerProvider(sdktrace.WithSpanProcessor(spans)))
		client := c.client(func(config *clientv3.Config) {
			config.DialOptions = []grpc.DialOption{
				grpc.WithChainUnaryInterceptor(record), grpc.WithStatsHandler(otelgrpc.NewClientHandler(traces)),
			}
		})
		c.inUse(client).set(frozen)
		within(t, moveTime, get(client))
		require.Equal(t, []error{nil, nil}, results)
		require.Len(t, spans.Ended(), 3, "the read that moved has one span for each member")
	})
}

func TestMutexesShareRequests(t *testing.T) {
	clientkind.NeedsSharing(t, "requests")
	cluster := etcdtest.New(t)
	session, err := concurrency.NewSession(dialFirst(t, cluster.Endpoint(0)))
	require.NoError(t, err)
	defer session.Close()
	var names atomic.Int64
	etcdtest.Eventually(t, func() bool {
		var calls sync.WaitGroup
		revs := make([]int64, 64)
		for i := range revs {
			calls.Go(func() {
				m := concurrency.NewMutex(session, fmt.Sprint(names.Add(1)))
				assert.NoError(t, m.Lock(t.Context()))
				revs[i] = m.Rev()
			})
		}
		calls.Wait()
		slices.Sort(revs)
		return len(slices.Compact(revs)) < len(revs)
	}, "two locks have the same revision")
}

// A program may keep the options in a variable, and append an option of its own for each client.
func TestDialOptions_HaveNoSpareCapacity(t *testing.T) {
	options := failover.DialOptions()
	require.Equal(t, len(options), cap(options))
}
