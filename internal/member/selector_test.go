package member

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/balancer"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// using returns a selector that uses the first of the members.
func using(t *testing.T, conns ...balancer.SubConn) *selector {
	s := &selector{probe: timedProbe, readHeader: func(context.Context, balancer.SubConn) {}}
	t.Cleanup(s.close)
	s.setConnected(conns[:1])
	s.setConnected(conns)
	return s
}

func TestSelector_WhichResultsMakeItLeaveAMemberThatAnswersProbes(t *testing.T) {
	deadline := status.Error(codes.DeadlineExceeded, "context deadline exceeded")
	for name, test := range map[string]struct {
		after time.Duration
		err   error
		moves bool
	}{
		"Late":          {900 * ms, nil, false},
		"Stalled":       {1100 * ms, nil, true},
		"Deadline":      {500 * ms, deadline, true},
		"ShortDeadline": {ms, deadline, false},
		"Canceled":      {500 * ms, status.Error(codes.Canceled, "context canceled"), false},
		"Overloaded":    {ms, rpctypes.ErrGRPCRequestTooManyRequests, true},
		"NoLeader":      {ms, rpctypes.ErrGRPCNoLeader, false},
		"LeaderChanged": {ms, rpctypes.ErrGRPCLeaderChanged, false},
		"Denied":        {ms, rpctypes.ErrGRPCPermissionDenied, false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := using(t, &timedConn{latency: ms}, &timedConn{latency: ms})
				st := s.current.Load()
				requests, streams := s.inFlight.requests.join(), s.inFlight.streams.join()
				response := st.expect(true)
				time.Sleep(test.after)
				response.end(test.err)
				time.Sleep(time.Second)
				require.Equal(t, test.moves, s.current.Load() != st)
				require.Equal(t, test.moves, streams.Err() != nil)
				require.NoError(t, requests.Err())
			})
		})
	}
}

func TestSelector_BeginsAgainWhenAMemberConnects(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		first, second, healthy := &timedConn{latency: never}, &timedConn{latency: never}, &timedConn{latency: ms}
		s := using(t, first, second)
		requests := s.inFlight.requests.join()
		s.current.Load().suspect()
		time.Sleep(time.Second)
		s.setConnected([]balancer.SubConn{first, second, healthy})
		time.Sleep(100 * ms)
		require.Same(t, healthy, s.current.Load().conn)
		require.Error(t, requests.Err())
	})
}

func TestSelector_LostConnectionBreaksOnlyStreamsOffAndAvoidsAFormerMember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for range 20 {
			frozen, quick, slow := &timedConn{latency: never}, &timedConn{latency: ms}, &timedConn{latency: 50 * ms}
			s := using(t, frozen, quick, slow)
			s.current.Load().suspect()
			time.Sleep(time.Second)
			require.Same(t, quick, s.current.Load().conn)
			requests, streams := s.inFlight.requests.join(), s.inFlight.streams.join()

			s.setConnected([]balancer.SubConn{frozen, slow})
			require.Same(t, slow, s.current.Load().conn)
			require.NoError(t, requests.Err())
			require.Error(t, streams.Err())
		}
	})
}

func TestSelector_KeepsAFailureWhenAnotherMemberDisconnects(t *testing.T) {
	for name, after := range map[string]time.Duration{"DuringTheProbe": ms, "DuringTheChoice": 10 * ms} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				refusing, healthy := &timedConn{latency: 2 * ms}, &timedConn{latency: ms}
				s := using(t, refusing, healthy, &timedConn{latency: ms})
				s.current.Load().expect(true).end(rpctypes.ErrGRPCRequestTooManyRequests)

				time.Sleep(after)
				s.setConnected([]balancer.SubConn{refusing, healthy})
				time.Sleep(100 * ms)
				require.Same(t, healthy, s.current.Load().conn)
			})
		})
	}
}

func TestSelector_OutageStillExplainsAFailureWhenAMemberConnects(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		upAt := time.Now().Add(2 * time.Second)
		first, second := &timedConn{latency: ms, upAt: upAt}, &timedConn{latency: ms, upAt: upAt}
		s := using(t, first, second)
		s.current.Load().expect(true).end(rpctypes.ErrGRPCTimeout)

		time.Sleep(time.Until(upAt))
		s.setConnected([]balancer.SubConn{first, second, &timedConn{latency: ms}})
		time.Sleep(time.Second)
		require.Same(t, first, s.current.Load().conn)
	})
}
