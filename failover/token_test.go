package failover_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest/testsize"
)

// The members of the fixture share one store, and so their tokens. These tests count how often each sees one.

// withToken is [withPassword] for a client that is given a token instead.
func withToken(t *testing.T, c *cluster) func(*clientv3.Config) {
	withPassword(t, c)
	resp, err := c.direct.Authenticate(t.Context(), "user", "secret")
	require.NoError(t, err)
	return func(config *clientv3.Config) { config.Token = resp.Token }
}

func TestToken_IsShownToAllMembers(t *testing.T) {
	testsize.Large(t)
	for kind, credentials := range map[string]func(*testing.T, *cluster) func(*clientv3.Config){
		"Password": withPassword, "Token": withToken,
	} {
		for use, tenMinutes := range map[string]func(*testing.T, *clientv3.Client){
			"Reads": func(t *testing.T, client *clientv3.Client) {
				require.Zero(t, load(t, 600, time.Second, time.Second, get(client)))
			},
			"Renewals": func(t *testing.T, client *clientv3.Client) {
				session, err := concurrency.NewSession(client)
				require.NoError(t, err)
				defer session.Orphan()
				time.Sleep(10 * time.Minute)
			},
		} {
			t.Run(kind+use, func(t *testing.T) {
				inVirtualTime(t, func(t *testing.T, c *cluster) {
					client := c.client(credentials(t, c))
					c.inUse(client)
					tenMinutes(t, client)
					for _, m := range c.members {
						require.InDelta(t, 12, m.count("empty Txn"), 1)
					}

					time.Sleep(time.Minute)
					c.forget()
					time.Sleep(time.Hour)
					require.Zero(t, c.count("empty Txn"), "an idle client stays idle")
					require.Empty(t, c.warnings.All())
				})
			})
		}
	}
}

// A token that is used every few minutes lives on the member in use, so it must not expire on the others.
func TestToken_IsShownAtOnceAfterAQuietTime(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		client := c.client(withToken(t, c))
		c.inUse(client)
		time.Sleep(290 * time.Second)
		c.forget()
		within(t, moveTime, get(client))
		time.Sleep(moveTime)
		require.Equal(t, 3, c.count("empty Txn"))
	})
}

func TestToken_ClientWithoutOneSendsNothingExtra(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		needless := func(config *clientv3.Config) { config.Username, config.Password = "user", "secret" }
		for _, client := range []*clientv3.Client{c.client(), c.client(needless)} {
			require.Zero(t, load(t, 600, time.Second, time.Second, get(client)))
		}
		require.Zero(t, c.count("empty Txn"))
	})
}

// A member that has restarted has lost the token, and logs a warning whenever it sees it.
func TestToken_IsNotShownAgainToAMemberThatRefusesIt(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		client := c.client(withPassword(t, c))
		restarted := c.except(c.inUse(client))[0]
		restarted.set(refusing(rpctypes.ErrGRPCInvalidAuthToken))
		require.Zero(t, load(t, 600, time.Second, time.Second, get(client)))
		require.Equal(t, 1, restarted.count("empty Txn"))

		watch(t, client) // logs in
		require.Zero(t, load(t, 600, time.Second, time.Second, get(client)))
		require.Equal(t, 2, restarted.count("empty Txn"))
	})
}

// refuseLogins refuses logins that carry a token while strict is true, as etcd 3.4.23 does with one that it has forgotten.
func refuseLogins(strict *atomic.Bool) grpc.ServerOption {
	return grpc.ChainUnaryInterceptor(func(ctx context.Context, req any, _ *grpc.UnaryServerInfo, serve grpc.UnaryHandler) (any, error) {
		_, isLogin := req.(*pb.AuthenticateRequest)
		if isLogin && strict.Load() && len(metadata.ValueFromIncomingContext(ctx, rpctypes.TokenFieldNameGRPC)) > 0 {
			return nil, rpctypes.ErrGRPCInvalidAuthToken
		}
		return serve(ctx, req)
	})
}

func TestToken_ThatHasExpiredDoesNotLockTheClientOut(t *testing.T) {
	var strict atomic.Bool
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		client := c.client(withPassword(t, c))
		time.Sleep(10 * time.Minute)
		strict.Store(true)
		within(t, moveTime, get(client))
	}, refuseLogins(&strict))
}

func TestToken_SurvivesALoginOfTheProgram(t *testing.T) {
	var strict atomic.Bool
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		client := c.client(withToken(t, c))
		strict.Store(true)
		_, err := client.Authenticate(t.Context(), "user", "secret")
		require.NoError(t, err)
		within(t, moveTime, get(client))
	}, refuseLogins(&strict))
}

// The stream that follows a crash is often opened with one of several logins, and the client keeps another.
func TestToken_OfAStreamOutlivesAnotherLogin(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		client := c.client(withPassword(t, c))
		first := watch(t, client)
		within(t, moveTime, func(ctx context.Context) error {
			lease, err := client.Grant(ctx, 60)
			require.NoError(t, err)
			_, err = client.KeepAliveOnce(ctx, lease.ID) // each stream logs in
			return err
		})
		time.Sleep(time.Hour)
		watch(t, client)
		requireEvent(t, client, first, moveTime)
	})
}

// pingRecorder notes the IDs in the requests for a watch of no keys.
type pingRecorder struct {
	grpc.ServerStream
	ids chan<- int64
}

func (r pingRecorder) RecvMsg(msg any) error {
	err := r.ServerStream.RecvMsg(msg)
	if req, _ := msg.(*pb.WatchRequest); len(req.GetCreateRequest().GetRangeEnd()) > 0 {
		r.ids <- req.GetCreateRequest().GetWatchId()
	}
	return err
}

func TestToken_PingsAreRareAndNameNoWatch(t *testing.T) {
	ids := make(chan int64, 100)
	record := grpc.ChainStreamInterceptor(func(service any, s grpc.ServerStream, _ *grpc.StreamServerInfo, serve grpc.StreamHandler) error {
		return serve(service, pingRecorder{s, ids})
	})
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		client := c.client(withPassword(t, c))
		watch(t, client)
		require.Zero(t, load(t, 10, time.Minute, time.Second, get(client)))
		require.Empty(t, ids, "the client's requests keep the token alive")

		c.pause(client, 0)
		time.Sleep(time.Minute)
		require.NotEmpty(t, ids)
		for len(ids) > 0 {
			require.Negative(t, <-ids, "before 3.5.6, a refusal silences the watch with this ID")
		}
	}, record)
}
