package failover_test

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
)

func TestRenewals_LogInAsSoonAsTheirStreamBreaks(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		client := c.clientWith(nil, withPassword(t, c))
		session, err := concurrency.NewSession(client, concurrency.WithTTL(60))
		require.NoError(t, err)
		defer session.Close()
		time.Sleep(41 * time.Second) // until just after the second renewal

		// Only the first restart counts, or a gateway that keeps ending streams would cause a flood of logins.
		c.forget()
		for range 3 {
			c.restartAll(func() {})
			time.Sleep(3 * time.Second)
			require.Equal(t, 1, c.count("Authenticate"))
		}
	})
}

func TestRenewals_AreNotDueBecauseTheGrantHasWaitedForALogin(t *testing.T) {
	for _, outage := range []time.Duration{4 * time.Second, 8 * time.Second, 25 * time.Second} {
		t.Run(outage.String(), func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, c *cluster) {
				client := c.clientWith(nil, withPassword(t, c))
				openBriefSession(t, client)
				var renewals atomic.Int64
				c.setAll(only(func(string) (time.Duration, error) {
					renewals.Add(1)
					return 0, nil
				}, "LeaseKeepAlive"))

				var session *concurrency.Session
				var opening *etcdtest.Call
				c.restartAll(func() {
					etcdtest.Settle() // the client notices that its connections are gone
					opening = etcdtest.Go(func() (err error) {
						session, err = concurrency.NewSession(client, concurrency.WithTTL(10))
						return err
					})
					time.Sleep(outage)
				})
				require.NoError(t, opening.Wait(t))
				defer session.Close()

				time.Sleep(time.Second)
				require.Zero(t, renewals.Load())
				time.Sleep(time.Minute)
				require.NoError(t, session.Ctx().Err())
			})
		})
	}
}

func TestRenewals_OfAnAdoptedLeaseAreAwaitedAfterAnOutage(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		client := c.clientWith(nil, withPassword(t, c))
		openBriefSession(t, client)
		lease, err := client.Grant(t.Context(), 30)
		require.NoError(t, err)
		c.setAll(only(frozen, "LeaseKeepAlive"))

		var session *concurrency.Session
		var opening *etcdtest.Call
		c.restartAll(func() {
			etcdtest.Settle() // the client notices that its connections are gone
			opening = etcdtest.Go(func() (err error) {
				session, err = concurrency.NewSession(client, concurrency.WithLease(lease.ID))
				return err
			})
			time.Sleep(18 * time.Second)
		})
		time.Sleep(3 * time.Second)
		etcdtest.RequireBlocked(t, opening) // the lease has less time left than NewSession has waited

		c.setAll(nil)
		require.NoError(t, opening.Wait(t))
		defer session.Close()
		time.Sleep(time.Minute)
		require.NoError(t, session.Ctx().Err())
	})
}
