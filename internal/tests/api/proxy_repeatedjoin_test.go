package api_test

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/clientkind"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// A hindrance is called before a request that puts the keys. If it returns an error, etcd does not get the request.
type hindrance func(ctx context.Context, s *service, keys []string) error

// joinRepeater is a proxy that sends each shared join twice. The client gets the second response, which is a refusal.
type joinRepeater struct {
	service  *service
	hinder   hindrance   // for the client's further requests that put those keys
	repeated sync.Map    // has the keys
	short    atomic.Bool // whether the joins were short
}

func (p *joinRepeater) intercept(
	ctx context.Context, method string, req, resp any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
) error {
	send := func() error { return invoke(ctx, method, req, resp, cc, opts...) }
	txn, _ := req.(*pb.TxnRequest)
	if txn == nil || len(keysPut(txn)) == 0 {
		return send()
	}

	keys := keysPut(txn)
	_, repeated := p.repeated.Load(keys[0])
	switch {
	case repeated:
		if err := p.hinder(ctx, p.service, keys); err != nil {
			return err
		}
	case len(keys) > 1:
		for _, key := range keys {
			p.repeated.Store(key, true)
		}
		p.short.Store(len(txn.Success) == len(keys))
		if err := send(); err != nil {
			return err
		}
		resp.(*pb.TxnResponse).Reset()
	}
	return send()
}

// stallOneJoin deletes one key of a batch, so that its join is sent again, and lets that get no response. The other calls
// have found their keys by then, but wait for the end of the batch.
func stallOneJoin(ctx context.Context, s *service, keys []string) error {
	if len(keys) > 1 {
		_, err := s.outside.Delete(ctx, keys[0])
		return err
	}
	<-ctx.Done()
	return ctx.Err()
}

func TestRepeatedJoin_CallThatFailsLeavesNoKey(t *testing.T) {
	clientkind.NeedsSharing(t, "the join that the proxy repeats")
	t.Parallel()
	for name, hinder := range map[string]hindrance{
		"AnotherJoinStalls": stallOneJoin,
		"Overloaded":        func(context.Context, *service, []string) error { return rpctypes.ErrGRPCRequestTooManyRequests },
		"Denied":            func(context.Context, *service, []string) error { return rpctypes.ErrGRPCPermissionDenied },
	} {
		for _, short := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s/short=%t", name, short), func(t *testing.T) {
				runService(t, func(t *testing.T, s *service) {
					p := &joinRepeater{service: s, hinder: hinder}
					c, network := s.Client("unseen", grpc.WithChainUnaryInterceptor(p.intercept))
					network.SetRoundTrip(virtual.RoundTrip{Min: 2 * time.Millisecond, Max: 2 * time.Millisecond})
					own := session(t, c)
					if short {
						takeRepeatedly(t, lockOf(own, "free"), 2*longStreak)
					}

					ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
					defer cancel()
					var failed atomic.Bool
					together(burst, func(i int) {
						m := concurrency.NewMutex(own, fmt.Sprint("orders/", i))
						if err := m.Lock(ctx); err != nil {
							failed.Store(true)
							return
						}
						<-ctx.Done() // so that no release shares a request with the joins
						assert.NoError(t, m.Unlock(t.Context()))
					})
					require.True(t, failed.Load())
					require.Equal(t, short, p.short.Load())

					s.Sleep(time.Second)
					require.Empty(t, etcdtest.Keys(t, s.outside, "orders/"))
				})
			})
		}
	}
}
