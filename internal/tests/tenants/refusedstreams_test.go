package tenants

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// A streamGate is a [gate] that refuses streams too, and does that a little sooner than a request.
type streamGate struct {
	*gate
	streamsOnly    atomic.Bool // it lets all requests through
	refusedStreams atomic.Int64
}

func newStreamGate(b *virtual.Bubble, token label, refusal error) *streamGate {
	g := &streamGate{gate: &gate{token: token, refusal: refusal}}
	slowly := func(ctx context.Context, method string, req, resp any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
		if g.streamsOnly.Load() {
			return invoke(ctx, method, req, resp, cc, opts...)
		}
		time.Sleep(time.Millisecond)
		return g.invoke(ctx, method, req, resp, cc, invoke, opts...)
	}
	g.process = newProcess(b, "shared", grpc.WithChainUnaryInterceptor(slowly), grpc.WithChainStreamInterceptor(g.open))
	g.outside, _ = b.Client("outside")
	b.T().Cleanup(func() { g.shut.Store(false) })
	return g
}

func (g *streamGate) open(
	ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer, opts ...grpc.CallOption,
) (grpc.ClientStream, error) {
	if g.shut.Load() && g.token.read(ctx) != "" {
		g.refusedStreams.Add(1)
		return nil, g.refusal
	}
	return open(ctx, desc, cc, method, opts...)
}

// holdWithRefusedStreams returns the key and the context of a holder whose token stops working before its key is watched.
func (g *streamGate) holdWithRefusedStreams(t *testing.T) (key string, held context.Context) {
	m := concurrency.NewMutex(g.session, name)
	require.NoError(t, m.Lock(g.user()))
	g.shut.Store(true)
	return m.Key(), m.Ctx()
}

func eachStreamGate(t *testing.T, test func(t *testing.T, g *streamGate)) {
	for reason, refusal := range map[string]error{
		"expired": errExpired, "quota": status.Error(codes.ResourceExhausted, "over quota"), "other": errors.New("no grant"),
	} {
		for where, token := range map[string]label{"value": inValue, "metadata": inMetadata("authorization")} {
			t.Run(reason+"/"+where, func(t *testing.T) {
				virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) { test(b.T(), newStreamGate(b, token, refusal)) })
			})
		}
	}
}

func TestRefusedStreams_HolderTriesSeldomAndLearnsOfALoss(t *testing.T) {
	eachStreamGate(t, func(t *testing.T, g *streamGate) {
		key, held := g.holdWithRefusedStreams(t)
		time.Sleep(5 * time.Minute)
		require.NoError(t, context.Cause(held))
		require.Less(t, g.refusedStreams.Load(), int64(35))

		_, err := g.outside.Delete(t.Context(), key)
		require.NoError(t, err)
		time.Sleep(g.session.TTL()/3 + time.Second)
		require.Error(t, context.Cause(held))
	})
}

func TestRefusedStreams_BriefRefusalIsSoonForgotten(t *testing.T) {
	eachStreamGate(t, func(t *testing.T, g *streamGate) {
		key, held := g.holdWithRefusedStreams(t)
		time.Sleep(3 * time.Second)
		g.shut.Store(false)
		time.Sleep(3 * time.Second)

		_, err := g.outside.Delete(t.Context(), key)
		require.NoError(t, err)
		time.Sleep(time.Second)
		require.Error(t, context.Cause(held))
	})
}

// The status is that of an outage, but requests and renewals succeed.
func TestRefusedStreams_WithATransientError(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, g := b.T(), newStreamGate(b, inValue, errThrottled)
		g.streamsOnly.Store(true)
		key, held := g.holdWithRefusedStreams(t)
		time.Sleep(5 * time.Minute)
		require.NoError(t, context.Cause(held))
		g.refusedStreams.Store(0)
		time.Sleep(5 * time.Minute)
		require.Less(t, g.refusedStreams.Load(), int64(20))

		_, err := g.outside.Delete(t.Context(), key)
		require.NoError(t, err)
		time.Sleep(g.session.TTL()/3 + time.Second)
		require.Error(t, context.Cause(held))
	})
}

// Only the renewals get through.
func TestRefusedStreams_ReadsDoNotPileUp(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, g := b.T(), &streamGate{gate: &gate{token: inValue, refusal: errThrottled}}
		refuseStream := func(
			ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer, opts ...grpc.CallOption,
		) (grpc.ClientStream, error) {
			if desc.StreamName == "Watch" {
				return nil, errThrottled
			}
			return open(ctx, desc, cc, method, opts...)
		}
		g.process = newProcess(b, "shared", concurrency.Passive(grpc.WithChainUnaryInterceptor(g.invoke), grpc.WithChainStreamInterceptor(refuseStream))...)
		defer g.shut.Store(false)
		g.strict.Store(true)
		_, held := g.holdWithRefusedStreams(t)

		time.Sleep(20 * time.Minute)
		require.NoError(t, context.Cause(held))
		require.Less(t, len(b.LibraryGoroutines()), 20)
	})
}

func TestRefusedStreams_HolderThatCannotReadItsKeyStops(t *testing.T) {
	eachStreamGate(t, func(t *testing.T, g *streamGate) {
		_, held := g.holdWithRefusedStreams(t)
		g.strict.Store(true)
		time.Sleep(5 * time.Second)
		require.NoError(t, context.Cause(held), "the refusal may be brief")
		time.Sleep(g.session.TTL() / 3)
		require.ErrorIs(t, context.Cause(held), g.refusal)
	})
}
