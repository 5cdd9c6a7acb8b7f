package bench

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/contrib/instrumentation/google.golang.org/grpc/otelgrpc"
	"go.opentelemetry.io/otel/propagation"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
	"google.golang.org/grpc"

	"example.com/etcd/concurrency/internal/rawclient"
)

// BenchmarkTraced is a service with OpenTelemetry: each client has otelgrpc's stats handler, and each call a span of its own.
// All spans are sampled, and dropped by the exporter.
func BenchmarkTraced(b *testing.B) {
	provider := sdktrace.NewTracerProvider(sdktrace.WithBatcher(tracetest.NewNoopExporter()))
	b.Cleanup(func() { require.NoError(b, provider.Shutdown(context.Background())) })
	tracer := provider.Tracer("service")

	c := startCluster(b, single)
	c.options = []grpc.DialOption{grpc.WithStatsHandler(otelgrpc.NewClientHandler(
		otelgrpc.WithTracerProvider(provider), otelgrpc.WithPropagators(propagation.TraceContext{})))}

	traced := func(b *testing.B, l locker, name func() string) operation {
		lock := l.connect(b, c)
		return func(int) error {
			ctx, span := tracer.Start(b.Context(), "request")
			defer span.End()
			return lock(ctx, name(), func() {})
		}
	}
	b.Run("lock=free", func(b *testing.B) {
		lockers := append([]locker{upstreamLock}, andPassive(andLocks(mutexLock))...)
		each(b, "goroutines", []int{1, 16, 256}, func(b *testing.B, n int) {
			alternate(b, c, scaled(n), lockers, func(b *testing.B, l locker) operation {
				op := traced(b, l, newName)
				concurrently(b, scaled(warmUpLocks), op)
				return op
			})
		})
	})
	b.Run("lock=hot", func(b *testing.B) {
		each(b, "goroutines", []int{16}, func(b *testing.B, n int) {
			lockers := append(andPassive(andLocks(sessionPool(mutexLock.name, ours, n))), sessionPool(upstreamLock.name, theirs, n))
			compare(b, lockers, func(b *testing.B, l locker) {
				c.throughput(b, scaled(n), traced(b, l, func() string { return "lock" }))
			})
		})
	})
}

// andPassive returns each locker twice: as it is, and with its dial options declared passive.
func andPassive(lockers []locker) (all []locker) {
	for _, l := range lockers {
		all = append(all, l, locker{"passive-" + l.name, func(b *testing.B, c cluster) lockFunc {
			c.options = rawclient.Own(c.options...) // concurrency.Passive, which an older BASE lacks
			return l.connect(b, c)
		}})
	}
	return all
}

// sessionPool lets up to n goroutines of one client exclude each other, which takes a session for each.
func sessionPool(name string, lib library, n int) locker {
	return locker{name, func(b *testing.B, c cluster) lockFunc {
		client, free := c.client(b), make(chan session, n)
		for range n {
			free <- lib.session(b, client)
		}
		return func(ctx context.Context, name string, work func()) error {
			s := <-free
			defer func() { free <- s }()
			return hold(ctx, s.mutex(name), work)
		}
	}}
}
