package member

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/balancer"

	"example.com/etcd/concurrency/internal/retry"
)

const (
	ms    = time.Millisecond
	never = time.Hour
)

// timedConn is a member that answers probes after its latency, and refuses them before upAt.
type timedConn struct {
	balancer.SubConn
	latency time.Duration
	upAt    time.Time
}

func timedProbe(ctx context.Context, conn balancer.SubConn) bool {
	c := conn.(*timedConn)
	retry.Sleep(ctx, c.latency)
	return ctx.Err() == nil && !time.Now().Before(c.upAt)
}

func patienceOf(d time.Duration) *patience {
	p := new(patience)
	p.nanos.Store(int64(d))
	return p
}

func TestQuickerThan(t *testing.T) {
	for name, test := range map[string]struct {
		current, other time.Duration
		otherUpAfter   time.Duration
		patience       time.Duration
		avoided        bool
		moves          bool
		within         time.Duration
	}{
		"Healthy":              {current: ms, other: 0, within: ms},
		"Hiccup":               {current: 45 * ms, other: 0, within: 45 * ms},
		"Frozen":               {current: never, other: ms, moves: true, within: 75 * ms},
		"AllSlow":              {current: 2500 * ms, other: 1000 * ms, within: 2500 * ms},
		"FrozenInASlowCluster": {current: never, other: 2000 * ms, moves: true, within: 6100 * ms},
		"FrozenWithPatience":   {current: never, other: 2000 * ms, patience: 4000 * ms, moves: true, within: 6100 * ms},
		"SlowWithPatience":     {current: 1900 * ms, other: ms, patience: 2000 * ms, moves: true, within: 75 * ms},
		"OtherRefuses":         {current: 3000 * ms, other: ms, otherUpAfter: never, within: 3000 * ms},
		"OtherRecovers":        {current: never, other: ms, otherUpAfter: 2000 * ms, moves: true, within: 2600 * ms},
		"SlowAndOtherAvoided":  {current: 200 * ms, other: ms, avoided: true, within: 200 * ms},
		"FrozenOtherAvoided":   {current: never, other: ms, avoided: true, moves: true, within: 450 * ms},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				began := time.Now()
				other := member{conn: &timedConn{latency: test.other, upAt: began.Add(test.otherUpAfter)}}
				if test.avoided {
					other.left = began
				}
				_, moves := prober(timedProbe).quickerThan(t.Context(), &timedConn{latency: test.current}, []member{other}, patienceOf(test.patience))
				require.Equal(t, test.moves, moves)
				require.LessOrEqual(t, time.Since(began), test.within)
			})
		})
	}
}

func TestQuickerThan_ProbesAllMembersAfterThePatience(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began, frozen := time.Now(), &timedConn{latency: time.Hour}
		quick := member{conn: &timedConn{latency: ms}, left: began} // avoided, so it is not the first

		to, _ := prober(timedProbe).quickerThan(t.Context(), frozen, []member{{conn: frozen}, quick}, patienceOf(time.Second))
		require.Equal(t, quick, to)
		require.WithinRange(t, time.Now(), began.Add(time.Second), began.Add(1500*ms))
	})
}

func TestQuickest_SpreadsClientsOverEqualMembers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		members := []member{{conn: &timedConn{latency: ms}}, {conn: &timedConn{latency: 2 * ms}}}
		chosen := map[member]bool{}
		for range 100 {
			m, _ := prober(timedProbe).quickest(t.Context(), members, new(patience))
			chosen[m] = true
		}
		require.Len(t, chosen, 2)
	})
}
