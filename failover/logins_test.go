package failover_test

import (
	"context"
	"runtime"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/failover"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/perclient"
)

// The tests in this file tell a login that waits in a queue from one that is lost.

const (
	// queueTime is how long a login waits behind those of a large fleet. It is no multiple of the time between
	// renewals. One that is due in the very instant in which its stream opens may take that for silent, and open more.
	queueTime = 50*time.Second + 123*time.Millisecond
	// tokenLife is enough for an unused token to expire.
	tokenLife = 6 * time.Minute
)

var queued = only(slow(queueTime), "Authenticate")

func withAndWithoutOptions(t *testing.T, test func(*testing.T, *cluster, []grpc.DialOption)) {
	for name, options := range map[string][]grpc.DialOption{"With": failover.DialOptions(), "Without": nil} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, c *cluster) { test(t, c, options) })
		})
	}
}

// inspect is a request of the library that needs no stream.
func inspect(client *clientv3.Client) func(context.Context) error {
	return func(ctx context.Context) error {
		_, err := concurrency.Inspect(ctx, client, "lock")
		return err
	}
}

func TestLogins_RequestsWaitForOneThatIsQueued(t *testing.T) {
	withAndWithoutOptions(t, func(t *testing.T, c *cluster, options []grpc.DialOption) {
		client := c.clientWith(options, withPassword(t, c))
		time.Sleep(tokenLife)
		c.forget()
		c.setAll(queued)

		within(t, queueTime+time.Second, inspect(client))
		require.Equal(t, 2, c.count("Authenticate"), "a login and its spare")
		require.LessOrEqual(t, c.count("probe"), 70, "pings")
	})
}

func TestLogins_StreamsWaitForOneThatIsQueued(t *testing.T) {
	withAndWithoutOptions(t, func(t *testing.T, c *cluster, options []grpc.DialOption) {
		client := c.clientWith(options, withPassword(t, c))
		c.forget()
		c.setAll(queued)

		// Sessions expire one after the other meanwhile.
		var status concurrency.LeaderStatus
		ctx, cancel := context.WithCancel(t.Context())
		candidate := etcdtest.Go(func() error {
			return concurrency.RunLeader(ctx, client, "lock", "", func(ctx context.Context) error {
				<-ctx.Done()
				return ctx.Err()
			}, concurrency.WithTTL(10), concurrency.WithStatus(&status))
		})
		defer func() {
			cancel()
			require.ErrorIs(t, candidate.Wait(t), context.Canceled)
		}()
		time.Sleep(2 * queueTime)

		require.NoError(t, status.Health())
		require.LessOrEqual(t, c.count("Authenticate"), 2, "one for the renewals, and one for the watches unless they share it")
	})
}

func TestLogins_OutlastCallersThatGiveUp(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		client := c.client(withPassword(t, c))
		used := c.inUse(client)
		time.Sleep(tokenLife)
		c.setAll(queued)

		const calls, interval = 20, 3 * time.Second
		require.LessOrEqual(t, load(t, calls, interval, interval-moveTime, get(client)), int(queueTime/interval))
		require.Equal(t, 2, c.count("Authenticate"))
		require.Same(t, used, c.inUse(client), "a queue is no reason to move")
	})
}

func TestLogins_GetNoSpareAfterASlowOne(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		client := c.clientWith(nil, withPassword(t, c))
		defer runtime.KeepAlive(perclient.Of(client)) // it knows of the slow login, and no session holds it yet
		time.Sleep(tokenLife)
		c.forget()
		c.setAll(queued)
		within(t, queueTime+time.Second, inspect(client))
		session, err := concurrency.NewSession(client)
		require.NoError(t, err)
		defer session.Close()

		time.Sleep(2 * queueTime)
		require.Equal(t, 3, c.count("Authenticate"), "a login and its spare for the read, and one for the stream of renewals")
	})
}

func TestLogins_GetNoSpareWhilePingsAreSlowToo(t *testing.T) {
	withAndWithoutOptions(t, func(t *testing.T, c *cluster, options []grpc.DialOption) {
		client := c.clientWith(options, withPassword(t, c))
		time.Sleep(tokenLife)
		c.forget()
		c.setAll(func(kind string) (time.Duration, error) {
			if kind == "Authenticate" {
				return 5 * time.Second, nil
			}
			return 700 * time.Millisecond, nil
		})

		within(t, 10*time.Second, inspect(client))
		require.Equal(t, 1, c.count("Authenticate"))
	})
}

func TestLogins_AreNotLostOnAMemberThatGetsBusy(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		client := c.clientWith(nil, withPassword(t, c))
		time.Sleep(tokenLife)
		c.forget()
		c.setAll(queued)
		began := time.Now()
		c.members[0].set(func(kind string) (time.Duration, error) {
			if kind == "probe" {
				return min(time.Since(began)/2, 1800*time.Millisecond), nil
			}
			return queued(kind)
		})

		within(t, queueTime+time.Second, inspect(client))
		require.Equal(t, 2, c.count("Authenticate"), "a login and its spare")
	})
}

func TestLogins_RequestsShareThatOfAStreamAfterARestart(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		client := c.clientWith(nil, withPassword(t, c))
		_, err := concurrency.NewSession(client, concurrency.WithTTL(10))
		require.NoError(t, err)
		c.setAll(only(slow(80*time.Millisecond), "Authenticate"))

		// The request begins to wait for a connection before the stream does, and then after it.
		for _, delay := range []time.Duration{100 * time.Millisecond, time.Second} {
			time.Sleep(time.Minute)
			c.forget()
			var request *etcdtest.Call
			c.restartAll(func() {
				time.Sleep(delay)
				request = etcdtest.Go(func() error { return inspect(client)(t.Context()) })
				time.Sleep(time.Second)
			})
			require.NoError(t, request.Wait(t))
			require.Equal(t, 1, c.count("Authenticate"))
		}
	})
}

func TestLogins_DoNotWaitForOneThatItsSpareHasOvertaken(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		client := c.client(withPassword(t, c), knowing(c.members[0]))
		time.Sleep(tokenLife)

		var logins atomic.Int64
		c.setAll(only(func(string) (time.Duration, error) {
			if logins.Add(1) == 1 {
				return forever, nil
			}
			return 80 * time.Millisecond, nil
		}, "Authenticate"))
		within(t, 2*time.Second, inspect(client))
		within(t, time.Second, func(ctx context.Context) error {
			_, err := client.Authenticate(ctx, "user", "secret")
			return err
		})
	})
}

// A single member stands for a proxy, which passes some requests to a frozen member.
func TestLogins_LeaveAFrozenMemberBehindAProxy(t *testing.T) {
	for name, tc := range map[string]struct {
		pingIsLost func(n int64) bool
		limit      time.Duration
	}{
		"OneOfThree":        {func(n int64) bool { return n%3 == 0 }, 2 * time.Second},
		"AllAtFirst":        {func(n int64) bool { return n <= 10 }, 15 * time.Second},
		"GivenUpByTheProxy": {func(int64) bool { return false }, time.Minute + time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			withAndWithoutOptions(t, func(t *testing.T, c *cluster, options []grpc.DialOption) {
				client := c.clientWith(options, withPassword(t, c), knowing(c.members[0]))
				time.Sleep(tokenLife)

				var logins, pings atomic.Int64
				c.setAll(func(kind string) (time.Duration, error) {
					lost := false
					switch kind {
					case "Authenticate":
						lost = logins.Add(1) <= 2
					case "probe":
						lost = tc.pingIsLost(pings.Add(1))
					}
					if lost {
						return forever, nil
					}
					return 0, nil
				})
				// Two roll calls may overlap, so a frozen member can escape the first of either.
				within(t, tc.limit+6*time.Second, inspect(client))
			})
		})
	}
}

func TestLogins_OutlastAFaultThatSwallowsTheSpareToo(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		client := c.client(withPassword(t, c), knowing(c.members[0]))
		time.Sleep(tokenLife)

		end := time.Now().Add(800 * time.Millisecond)
		c.setAll(only(func(string) (time.Duration, error) {
			if time.Now().Before(end) {
				return forever, nil
			}
			return 0, nil
		}, "Authenticate", "probe"))
		require.Zero(t, load(t, 10, 100*time.Millisecond, 5*time.Second, get(client)))
	})
}

func TestLogins_AShortSessionSendsAPairOfSpares(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		client := c.clientWith(nil, withPassword(t, c))
		var logins atomic.Int64
		c.setAll(only(func(string) (time.Duration, error) {
			if logins.Add(1) <= 2 {
				return forever, nil
			}
			return 0, nil
		}, "Authenticate"))

		session, err := concurrency.NewSession(client, concurrency.WithTTL(3))
		require.NoError(t, err)
		defer session.Close()
		time.Sleep(10 * time.Second)
		require.NoError(t, session.Ctx().Err())
	})
}

func TestLogins_LeaveAMemberThatFreezesMeanwhile(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		client := c.client(withPassword(t, c))
		bad := c.inUse(client)
		time.Sleep(tokenLife)

		bad.set(queued)
		time.AfterFunc(5*time.Second, func() { bad.set(frozen) })
		within(t, 10*time.Second, get(client))
	})
}

// A single member stands for a proxy.
func TestLogins_ThatAreLostInARowProlongNoRollCall(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		client := c.clientWith(nil, withPassword(t, c), knowing(c.members[0]))
		time.Sleep(tokenLife)

		var logins, pings atomic.Int64
		c.setAll(func(kind string) (time.Duration, error) {
			if kind == "Authenticate" && logins.Add(1) <= 6 || kind == "probe" && pings.Add(1)%3 == 0 {
				return forever, nil
			}
			return 0, nil
		})
		within(t, 6*time.Second, inspect(client)) // pauses of 0.5, 1 and 2 s, and 0.5 s for each roll call
	})
}

// A single member stands for a proxy.
func TestLogins_AreLostSoonAfterALateRollCall(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		client := c.clientWith(nil, withPassword(t, c), knowing(c.members[0]))
		time.Sleep(tokenLife)

		var pings atomic.Int64
		freeze := time.Now().Add(10 * time.Second)
		c.setAll(func(kind string) (time.Duration, error) {
			late := time.Now().After(freeze)
			if kind == "Authenticate" && !late || kind == "probe" && late && pings.Add(1)%3 == 0 {
				return forever, nil
			}
			return 0, nil
		})
		within(t, 18*time.Second, inspect(client)) // the next roll call begins after 15.5 s
	})
}

func TestLogins_LeaveAMemberOnWhichTheyTimeOut(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		client := c.client(withPassword(t, c))
		bad := c.inUse(client)
		time.Sleep(tokenLife)

		const serverTimeout = 7 * time.Second
		bad.set(only(func(string) (time.Duration, error) { return serverTimeout, rpctypes.ErrGRPCTimeout }, "Authenticate"))
		load(t, 1, serverTimeout+time.Second, serverTimeout+time.Second, get(client))
		within(t, time.Second, get(client))
	})
}

func TestLogins_DoNotPileUpWhileAllMembersAreFrozen(t *testing.T) {
	withAndWithoutOptions(t, func(t *testing.T, c *cluster, options []grpc.DialOption) {
		client := c.clientWith(options, withPassword(t, c))
		time.Sleep(tokenLife)
		c.forget()
		c.setAll(only(frozen, "Authenticate", "probe"))

		const outage = 10 * time.Minute
		time.AfterFunc(outage, func() { c.setAll(nil) })
		within(t, outage+time.Second, inspect(client))
		require.LessOrEqual(t, c.count("Authenticate"), 8)
	})
}
