package api_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

func setNoSpaceAlarm(t *testing.T, c *clientv3.Client, action pb.AlarmRequest_AlarmAction) {
	t.Helper()
	_, err := pb.NewMaintenanceClient(c.ActiveConnection()).Alarm(t.Context(),
		&pb.AlarmRequest{Action: action, Alarm: pb.AlarmType_NOSPACE, MemberID: 1})
	require.NoError(t, err)
}

// A stranded is a RunLeader that has lost its session while the store is full.
type stranded struct {
	*etcdtest.Call
	client, operator *clientv3.Client
	faults           *fault.Faults
	status           concurrency.LeaderStatus
	cancel           context.CancelFunc
}

func eachStranded(t *testing.T, test func(t *testing.T, s *stranded)) {
	t.Parallel()
	for name, withLease := range map[string]bool{"its own lease": false, "WithLease": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
				t := b.T()
				c, network, faults := interceptedIn(b, "client")
				operator, _ := b.Client("operator")
				ctx, cancel := context.WithCancel(t.Context())
				s := &stranded{client: c, operator: operator, faults: faults, cancel: cancel}
				opts := []concurrency.LeaderOption{concurrency.WithTTL(10), concurrency.WithStatus(&s.status)}
				if withLease {
					opts = append(opts, concurrency.WithLease(granted(t, operator, 10)))
				}
				work := func(ctx context.Context) error { <-ctx.Done(); return nil }
				s.Call = etcdtest.Go(func() error { return concurrency.RunLeader(ctx, c, "job", "v", work, opts...) })
				defer func() { cancel(); <-s.Done() }()
				b.Sleep(time.Second)
				require.True(t, s.status.Leading())

				setNoSpaceAlarm(t, operator, pb.AlarmRequest_ACTIVATE)
				network.Stall(17 * time.Second) // as a defragmentation does
				b.Sleep(30 * time.Second)
				require.True(t, s.Running(), "RunLeader has returned %v", s.Err())
				require.ErrorIs(t, s.status.Health(), rpctypes.ErrNoSpace)
				test(t, s)
			})
		})
	}
}

func TestRunLeader_OutlastsAFullStore(t *testing.T) {
	eachStranded(t, func(t *testing.T, s *stranded) {
		s.faults.Reset()
		time.Sleep(10 * time.Minute)
		require.InDelta(t, 90, s.faults.Count(fault.Grant), 31, "one attempt every 5 to 10 s")
		setNoSpaceAlarm(t, s.operator, pb.AlarmRequest_DEACTIVATE)
		time.Sleep(11 * time.Second)
		require.True(t, s.status.Leading())
	})
}

func TestRunLeader_StopsAtOnceOnAFullStore(t *testing.T) {
	t.Parallel()
	for name, stop := range map[string]func(*stranded){
		"canceled":      func(s *stranded) { s.cancel() },
		"client closed": func(s *stranded) { s.client.Close() },
	} {
		t.Run(name, func(t *testing.T) {
			eachStranded(t, func(t *testing.T, s *stranded) {
				stop(s)
				require.Equal(t, context.Canceled, within(t, time.Millisecond, func() error { return s.Wait(t) }))
			})
		})
	}
}

func TestRunLeader_FailsOnAStoreThatIsFullFromTheStart(t *testing.T) {
	t.Parallel()
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, c, _ := remote(b)
		given := granted(t, c, 60)
		setNoSpaceAlarm(t, c, pb.AlarmRequest_ACTIVATE)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		for _, id := range []clientv3.LeaseID{clientv3.NoLease, given} {
			require.ErrorIs(t, concurrency.RunLeader(ctx, c, "job", "v", mustNotRun(t), concurrency.WithLease(id)), rpctypes.ErrNoSpace)
		}
	})
}
