package broker

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestTimeoutFollowsSlowResponses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var l latency
		respondAfter := l.observe
		respondAfter(time.Millisecond)
		require.Equal(t, responseWait, l.timeout())

		respondAfter(time.Minute)
		require.Equal(t, responseWait, l.timeout(), "that was an outage")

		respondAfter(2 * time.Second)
		for range 1000 {
			respondAfter(time.Millisecond) // from other members
		}
		time.Sleep(time.Hour)
		require.Equal(t, 6*time.Second, l.timeout(), "nothing shows that the server has recovered")

		respondAfter(time.Millisecond)
		require.Equal(t, responseWait, l.timeout())
	})
}
