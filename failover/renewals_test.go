package failover_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency"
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
