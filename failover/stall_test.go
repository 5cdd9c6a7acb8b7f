package failover_test

import (
	"context"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"

	"example.com/etcd/concurrency"
)

// The tests in this file have members that hold whatever needs Raft, and answer other requests from memory.

// answeringOnly is a member that holds all requests, except those that never need Raft and the given kinds.
func answeringOnly(kinds ...string) fault {
	kinds = append(kinds, "local read", "empty Txn", "LeaseTimeToLive", "Watch")
	return func(kind string) (time.Duration, error) {
		if slices.Contains(kinds, strings.TrimSuffix(kind, " response")) {
			return 0, nil
		}
		return forever, nil
	}
}

var (
	// A leader whose log has stalled makes sure that it still leads before it renews a lease. That takes Raft, so its
	// followers get no response to the renewals that they pass on either.
	stalledLeader = answeringOnly()
	// A follower whose log has stalled still passes renewals on.
	stalledFollower = answeringOnly("LeaseKeepAlive")
	// A leader that has lost its quorum renews leases until it notices.
	leaderWithoutQuorum = answeringOnly("LeaseKeepAlive")
)

func TestStall_WithoutAMemberThatCouldServeALoginCostsNone(t *testing.T) {
	stalls := map[string]struct {
		faults  []fault // of the members
		seconds int
	}{
		"Logs":                    {[]fault{stalledLeader, stalledLeader, stalledLeader}, 7},
		"LogsForOverATTL":         {[]fault{stalledLeader, stalledLeader, stalledLeader}, 25},
		"QuorumOfTheFirstMember":  {[]fault{leaderWithoutQuorum, frozen, frozen}, 7},
		"QuorumOfTheSecondMember": {[]fault{frozen, leaderWithoutQuorum, frozen}, 7},
	}
	for serviceName, start := range services {
		for stallName, stall := range stalls {
			t.Run(serviceName+"/"+stallName, func(t *testing.T) {
				withAndWithoutOptions(t, func(t *testing.T, c *cluster, options []grpc.DialOption) {
					call := start(t, c.clientWith(options, withPassword(t, c)))
					require.Zero(t, load(t, 3, time.Second, time.Second, call))

					c.forget()
					for i, f := range stall.faults {
						c.members[i].set(f)
					}
					time.AfterFunc(time.Duration(stall.seconds)*time.Second-moveTime, func() { c.setAll(nil) })
					load(t, stall.seconds+1, time.Second, 10*time.Second, call)

					require.Zero(t, load(t, 10, time.Second, time.Second, call), "calls that have failed afterwards")
					require.Zero(t, c.count("Authenticate"))
				})
			})
		}
	}
}

// The other members elect a new leader, which the old one does not notice.
func TestStall_OfTheLeaderEndsNoSession(t *testing.T) {
	withAndWithoutOptions(t, func(t *testing.T, c *cluster, options []grpc.DialOption) {
		session, err := concurrency.NewSession(c.clientWith(options, withPassword(t, c)), concurrency.WithTTL(10))
		require.NoError(t, err)
		time.Sleep(time.Second)

		require.Equal(t, 1, c.count("LeaseKeepAlive"))
		for _, m := range c.members {
			if m.count("LeaseKeepAlive") > 0 {
				m.set(stalledLeader)
			}
		}
		time.Sleep(time.Minute)
		require.NoError(t, session.Ctx().Err())
	})
}

func TestStall_OfAFollowerCountsAsAMissingMember(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		client := c.clientWith(nil, withPassword(t, c))
		time.Sleep(tokenLife)

		// The login and its spare are lost, and only a roll call that misses a member makes room for a third.
		var logins atomic.Int64
		c.setAll(only(func(string) (time.Duration, error) {
			if logins.Add(1) <= 2 {
				return forever, nil
			}
			return 0, nil
		}, "Authenticate"))
		c.members[0].set(func(kind string) (time.Duration, error) {
			if kind == "Range" {
				return 0, nil // as if it had rejected the token just before the stall
			}
			return stalledFollower(kind)
		})
		within(t, 30*time.Second, inspect(client))
	})
}

// A member that refuses pings would refuse a login too, and so is no reason for another.
func TestStall_LoginGetsNoSpareBecauseOfAMemberThatRefuses(t *testing.T) {
	for name, refusal := range map[string]error{"Learner": rpctypes.ErrGRPCNotSupportedForLearner, "NoLeader": rpctypes.ErrGRPCNoLeader} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, c *cluster) {
				client := c.clientWith(nil, withPassword(t, c))
				time.Sleep(tokenLife)

				c.forget()
				c.setAll(only(frozen, "Authenticate", "probe"))
				c.members[0].set(func(kind string) (time.Duration, error) {
					if kind == "probe" {
						return 0, refusal
					}
					return only(frozen, "Authenticate")(kind)
				})
				ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
				defer cancel()
				require.ErrorIs(t, inspect(client)(ctx), context.DeadlineExceeded)
				require.Equal(t, 1, c.count("Authenticate"))
			})
		})
	}
}
