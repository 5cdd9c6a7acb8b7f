package docs

import (
	"context"
	"errors"
	"log"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/concurrencytest"
)

func resumeSession(client *clientv3.Client, saved clientv3.LeaseID) (*concurrency.Session, error) {
	ttl, margin := concurrency.WithTTL(30), concurrency.WithSafetyMargin(5*time.Second)
	for {
		session, err := concurrency.NewSession(client, ttl, margin, concurrency.WithLease(saved)) // 0 at the first start
		switch {
		case errors.Is(err, rpctypes.ErrLeaseNotFound):
			return concurrency.NewSession(client, ttl, margin) // the restart took too long
		case errors.Is(err, context.DeadlineExceeded) && client.Ctx().Err() == nil:
			log.Print("still waiting for etcd: ", err)
		default:
			return session, err
		}
	}
}

func TestResumeSession_WaitsOutAnOutage(t *testing.T) {
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		client, network := etcd.Client()
		saved, err := client.Grant(t.Context(), 300)
		require.NoError(t, err)

		network.Stall(2 * time.Minute)
		session, err := resumeSession(client, saved.ID)
		require.NoError(t, err)
		require.Equal(t, saved.ID, session.Lease())
		require.NoError(t, session.Close())
	})
}

// A starter is a process that follows the steps of sessions.md. It acquires its name in the background.
type starter struct {
	client   *clientv3.Client
	session  *concurrency.Session
	acquired chan error
	claim
}

// A claim is a Mutex or an Election.
type claim interface {
	Key() string
	Rev() int64
	Ctx() context.Context
}

// forLockAndElection runs a scene with each call that the page names.
func forLockAndElection(t *testing.T, scene func(t *testing.T, start func(saved clientv3.LeaseID) starter)) {
	for name, newClaim := range map[string]func(*concurrency.Session) (claim, func(context.Context) error){
		"Lock": func(s *concurrency.Session) (claim, func(context.Context) error) {
			m := concurrency.NewMutex(s, "report")
			return m, m.Lock
		},
		"Campaign": func(s *concurrency.Session) (claim, func(context.Context) error) {
			e := concurrency.NewElection(s, "report")
			return e, func(ctx context.Context) error { return e.Campaign(ctx, "") }
		},
	} {
		t.Run(name, func(t *testing.T) {
			concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
				scene(t, func(saved clientv3.LeaseID) starter {
					client, _ := etcd.Client()
					session, err := resumeSession(client, saved)
					require.NoError(t, err)
					c, acquire := newClaim(session)
					s := starter{client, session, make(chan error, 1), c}
					go func() { s.acquired <- acquire(t.Context()) }()
					time.Sleep(time.Millisecond) // until it holds or waits
					return s
				})
			})
		})
	}
}

func (s starter) requireHolds(t *testing.T) {
	t.Helper()
	time.Sleep(time.Second)
	require.Len(t, s.acquired, 1, "the call still waits")
	require.NoError(t, <-s.acquired)
}

func (s starter) requireWaits(t *testing.T) {
	t.Helper()
	time.Sleep(time.Minute)
	require.Empty(t, s.acquired, "the call has returned")
}

// shutDown returns the lease to save.
func (s starter) shutDown(t *testing.T) clientv3.LeaseID {
	saved := s.session.Lease()
	s.session.Orphan()
	require.NoError(t, s.client.Close())
	return saved
}

// The restarts begin at each second between two renewals.
func TestHandOver_KeepsTheLockForTwoThirdsOfTheTTL(t *testing.T) {
	forLockAndElection(t, func(t *testing.T, start func(clientv3.LeaseID) starter) {
		holder := start(0)
		holder.requireHolds(t)
		token := holder.Rev()
		rival := start(0)

		for seconds := range 10 {
			time.Sleep(time.Duration(seconds) * time.Second)
			saved := holder.shutDown(t)
			time.Sleep(20 * time.Second)
			holder = start(saved)
			holder.requireHolds(t)
			require.Equal(t, token, holder.Rev())
		}
		rival.requireWaits(t)
	})
}

func TestHandOver_WaitsIfTheLeaseHasExpired(t *testing.T) {
	forLockAndElection(t, func(t *testing.T, start func(clientv3.LeaseID) starter) {
		former := start(0)
		former.requireHolds(t)
		rival := start(0)
		saved := former.shutDown(t)
		time.Sleep(35 * time.Second)
		rival.requireHolds(t)

		successor := start(saved)
		successor.requireWaits(t)
		require.NoError(t, rival.session.Close())
		successor.requireHolds(t)
	})
}

func TestHandOver_WaitsIfOnlyTheKeyIsGone(t *testing.T) {
	forLockAndElection(t, func(t *testing.T, start func(clientv3.LeaseID) starter) {
		former := start(0)
		former.requireHolds(t)
		key := former.Key()
		rival := start(0)
		saved := former.shutDown(t)
		_, err := rival.client.Delete(t.Context(), key)
		require.NoError(t, err)
		rival.requireHolds(t)

		successor := start(saved)
		require.Equal(t, saved, successor.session.Lease())
		successor.requireWaits(t)
		require.NoError(t, rival.session.Close())
		successor.requireHolds(t)
	})
}

// The page warns of this.
func TestHandOver_CloseAfterOrphanRevokesTheSuccessorsLease(t *testing.T) {
	forLockAndElection(t, func(t *testing.T, start func(clientv3.LeaseID) starter) {
		former := start(0)
		former.requireHolds(t)
		former.session.Orphan()
		successor := start(former.session.Lease())
		successor.requireHolds(t)
		held := successor.Ctx()

		require.NoError(t, former.session.Close())
		time.Sleep(time.Second)
		require.ErrorIs(t, context.Cause(held), concurrency.ErrSessionExpired)
	})
}
