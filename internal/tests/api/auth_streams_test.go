package api_test

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/clientkind"
	"example.com/etcd/concurrency/internal/etcdtest/testsize"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// countOpenStreams returns a dial option that keeps the number of open streams in open.
func countOpenStreams(open *atomic.Int64) grpc.DialOption {
	return grpc.WithChainStreamInterceptor(func(
		ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, newStream grpc.Streamer, opts ...grpc.CallOption,
	) (grpc.ClientStream, error) {
		open.Add(1)
		context.AfterFunc(ctx, func() { open.Add(-1) })
		return newStream(ctx, desc, cc, method, opts...)
	})
}

// A standby campaigns for one shard after another, and the token of its stream has stopped working each time.
func TestLongWaits_DoNotPileUpStreams(t *testing.T) {
	testsize.Large(t)
	t.Parallel()
	for name, endToken := range map[string]func(*testing.T, *tokenTest){
		"the token expires unused": func(t *testing.T, tt *tokenTest) { tt.work(t, tokenTTL+time.Minute) },
		"it ends although it is used, as a JWT does": func(t *testing.T, tt *tokenTest) {
			tt.voidTokens(t)
			time.Sleep(time.Minute)
		},
	} {
		t.Run(name, func(t *testing.T) {
			virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
				t, admin, _ := remote(b)
				require.NoError(t, etcdtest.EnableAuth(t.Context(), admin, "secret", nil))
				connect := func(opts ...grpc.DialOption) *clientv3.Client {
					cfg := connectionTo(b, nil)
					cfg.Username, cfg.Password = "root", "secret"
					cfg.DialOptions = clientkind.DialOptions(append(opts, cfg.DialOptions...)...)
					c, _ := countingClient(t, cfg)
					return c
				}
				var open atomic.Int64
				tt := &tokenTest{client: connect(countOpenStreams(&open)), rival: connect()}
				s := tt.session(t, tt.client)

				var campaigns []*etcdtest.Call
				for i := range 7 {
					shard := fmt.Sprint("shards/", i)
					_, err := tt.rival.Put(t.Context(), shard+"/leader", "")
					require.NoError(t, err)
					campaigns = append(campaigns, etcdtest.Go(func() error { return concurrency.NewElection(s, shard).Campaign(t.Context(), "") }))
					time.Sleep(time.Second)
					require.LessOrEqual(t, open.Load(), int64(5), "one for renewals, one for new watches, and three that are spent")
					endToken(t, tt)
				}

				for i, campaign := range campaigns {
					_, err := tt.rival.Delete(t.Context(), fmt.Sprint("shards/", i, "/leader"))
					require.NoError(t, err)
					require.NoError(t, within(t, time.Second, func() error { return campaign.Wait(t) }))
				}
			})
		})
	}
}
