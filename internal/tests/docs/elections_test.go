package docs

import (
	"cmp"
	"context"
	"errors"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/concurrencytest"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/tests/docs/writes"
)

func openSession(ctx context.Context, client *clientv3.Client) (*concurrency.Session, error) {
	for {
		s, err := concurrency.NewSession(client, concurrency.WithContext(ctx))
		if !errors.Is(err, context.DeadlineExceeded) || ctx.Err() != nil {
			return s, err
		}
	}
}

func lead(ctx context.Context, e *concurrency.Election, stepDown <-chan struct{}) error {
	jobCtx, stop := context.WithCancel(ctx)
	defer stop()
	done := make(chan error, 1)
	go func() { done <- job(jobCtx) }()
	select {
	case err := <-done:
		return cmp.Or(ctx.Err(), err)
	case <-stepDown:
		stop()
		<-done // so that the next leader does not overlap with the job
		return e.Resign(ctx)
	}
}

func put(ctx context.Context, e *concurrency.Election, key, value string) error {
	for ctx.Err() == nil {
		attempt, cancel := context.WithTimeout(ctx, 2*time.Second)
		_, err := concurrency.NewSTM(e.Session().Client(), func(stm concurrency.STM) error {
			stm.Get(key) // so that an attempt that arrives late conflicts
			stm.Put(key, value)
			return nil
		}, concurrency.WithGuard(e.IsLeader()), concurrency.WithAbortContext(attempt))
		cancel()
		if !errors.Is(err, concurrency.ErrCommitUnknown) && !errors.Is(err, context.DeadlineExceeded) {
			return err // nil, ErrGuardFailed, or an error that no retry would fix
		}
		time.Sleep(200 * time.Millisecond)
	}
	return ctx.Err()
}

// job is what lead runs. The test sets it.
var job func(context.Context) error

func TestElectionRecipes_AreOnThePages(t *testing.T) {
	source, err := os.ReadFile("elections_test.go")
	require.NoError(t, err)
	for name, page := range map[string]string{"openSession": "migration.md", "lead": "elections.md", "put": "elections.md"} {
		text, err := os.ReadFile("../../../docs/" + page)
		require.NoError(t, err)
		code := regexp.MustCompile(`(?ms)^func ` + name + `\(.*?^}$`).Find(source)
		require.NotEmpty(t, code)
		require.Contains(t, string(text), strings.NewReplacer("\t", "    ", "\n", "\n    ").Replace(string(code)))
	}
}

func TestOpenSession_OutlastsAnOutage(t *testing.T) {
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		client, network := etcd.Client()
		network.Stall(200 * time.Second)
		ctx, cancel := context.WithTimeout(t.Context(), 70*time.Second)
		defer cancel()
		_, err := openSession(ctx, client)
		require.Equal(t, context.DeadlineExceeded, err)

		s, err := openSession(t.Context(), client)
		require.NoError(t, err)
		require.NoError(t, concurrency.NewElection(s, "name").Campaign(t.Context(), "value"))
		require.NoError(t, s.Close())
	})
}

func TestLead_StepsDownAndSurvivesALoss(t *testing.T) {
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		jobs := make(chan struct{}, 1)
		job = func(ctx context.Context) error {
			select {
			case jobs <- struct{}{}:
			default:
				t.Error("two jobs run at once")
			}
			<-ctx.Done()
			time.Sleep(time.Second)
			<-jobs
			return errors.New("signal: killed")
		}
		replicas, stop := map[string]*etcdtest.Call{}, map[string]context.CancelFunc{}
		stepDown := map[string]chan struct{}{"a": make(chan struct{}), "b": make(chan struct{})}
		for _, name := range []string{"a", "b"} {
			client, _ := etcd.Client()
			ctx, cancel := context.WithCancel(t.Context())
			stop[name] = cancel
			replicas[name] = etcdtest.Go(func() error {
				return concurrency.RunLeader(ctx, client, "name", name, func(ctx context.Context, e *concurrency.Election) error {
					return lead(ctx, e, stepDown[name])
				})
			})
			etcdtest.Settle()
		}
		operator, _ := etcd.Client()
		leads := func(name string) (key string) {
			time.Sleep(5 * time.Second)
			candidates := etcdtest.WaitKeys(t, operator, "name/", 2)
			require.Equal(t, name, string(candidates[0].Value))
			require.Len(t, jobs, 1)
			return string(candidates[0].Key)
		}
		leads("a")
		stepDown["a"] <- struct{}{}
		leads("b")
		stepDown["b"] <- struct{}{}
		key := leads("a")

		// An eviction does not wait for the job, so the standby leaves first.
		stop["b"]()
		require.Equal(t, context.Canceled, replicas["b"].Wait(t))
		_, err := operator.Delete(t.Context(), key)
		require.NoError(t, err)
		require.NotEqual(t, key, string(etcdtest.WaitKeys(t, operator, "name/", 1)[0].Key))
		stop["a"]()
		require.Equal(t, context.Canceled, replicas["a"].Wait(t))
	})
}

func TestPut_KeepsALeaderThroughStalls(t *testing.T) {
	for stall, wantTerms := range map[time.Duration]int{4 * time.Second: 1, time.Minute: 2} {
		concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
			client, network := etcd.Client()
			terms := 0
			require.NoError(t, concurrency.RunLeader(t.Context(), client, "leader", "", func(ctx context.Context, e *concurrency.Election) error {
				if terms++; terms == 1 {
					network.Stall(stall)
				}
				return put(ctx, e, "key", "value")
			}, concurrency.WithTTL(10), concurrency.WithSafetyMargin(2*time.Second)))
			require.Equal(t, wantTerms, terms)
			require.Len(t, etcdtest.Keys(t, client, "key"), 1)
		})
	}
}

func TestPut_LateAttemptLeavesALaterCheckpoint(t *testing.T) {
	writes.Run(t, "checkpoint", func(t *testing.T, client *clientv3.Client, faults *writes.Faults) {
		require.NoError(t, concurrency.RunLeader(t.Context(), client, "leader", "", func(ctx context.Context, e *concurrency.Election) error {
			faults.DelayNext(time.Hour)
			require.NoError(t, put(ctx, e, "checkpoint", "1"))
			require.NoError(t, put(ctx, e, "checkpoint", "2"))
			faults.Deliver(t)
			return nil
		}))
		require.Equal(t, "2", string(etcdtest.Keys(t, client, "checkpoint")[0].Value))
	})
}

func TestPut_ReturnsAPermanentError(t *testing.T) {
	writes.Run(t, "checkpoint", func(t *testing.T, client *clientv3.Client, faults *writes.Faults) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		faults.Refuse()
		err := concurrency.RunLeader(ctx, client, "leader", "", func(ctx context.Context, e *concurrency.Election) error {
			return put(ctx, e, "checkpoint", "1")
		})
		require.ErrorIs(t, err, rpctypes.ErrPermissionDenied)
	})
}

func TestPut_ShutdownDuringAWrite(t *testing.T) {
	writes.Run(t, "checkpoint", func(t *testing.T, client *clientv3.Client, faults *writes.Faults) {
		ctx, shutDown := context.WithCancel(t.Context())
		defer shutDown()
		faults.DelayNext(time.Hour)
		err := concurrency.RunLeader(ctx, client, "leader", "", func(ctx context.Context, e *concurrency.Election) error {
			time.AfterFunc(time.Second, shutDown)
			return put(ctx, e, "checkpoint", "1")
		})
		require.ErrorIs(t, err, context.Canceled)
		require.Empty(t, etcdtest.Keys(t, client, "leader/"))
		require.False(t, faults.Deliver(t))
	})
}
