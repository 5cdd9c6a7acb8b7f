package promlocks_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// fail returns an error that looks like the end of a context.
func fail(context.Context) error { return fmt.Errorf("database: %w", context.DeadlineExceeded) }

func failWhenStopped(ctx context.Context) error {
	<-ctx.Done()
	return fail(ctx)
}

func failWithPanic(ctx context.Context) error { panic(fail(ctx)) }

// recovering returns a function that calls leave, and returns the error with which that has panicked.
func recovering(leave func(candidate)) func(candidate) error {
	return func(c candidate) (err error) {
		defer func() { err, _ = recover().(error) }()
		leave(c)
		return nil
	}
}

// cancelAndFail returns work that stops its program because of an error.
func cancelAndFail(c *candidate) func(context.Context) error {
	ctx, cancel := context.WithCancel(c.ctx)
	c.ctx = ctx
	return func(context.Context) error {
		cancel()
		return errors.New("disk full")
	}
}

// A candidate takes part in the election "job". Its ctx ends after a minute.
type candidate struct {
	*replica
	t   *testing.T
	ctx context.Context
}

func (c candidate) run(work func(context.Context) error) error {
	return concurrency.RunLeader(c.ctx, c.client, "job", "", work, concurrency.WithTTL(10), concurrency.WithTrace(c.trace))
}

func (c candidate) session(opts ...concurrency.SessionOption) *concurrency.Session {
	s, err := concurrency.NewSession(c.client, append(opts, concurrency.WithTrace(c.trace))...)
	require.NoError(c.t, err)
	c.t.Cleanup(func() { _ = s.Close() })
	return s
}

func (c candidate) election() *concurrency.Election {
	return concurrency.NewElection(c.session(), "job")
}

// standBy campaigns behind a rival until leave ends the campaign.
func (c candidate) standBy(e *concurrency.Election, leave func() error) error {
	_, err := c.client.Do(c.ctx, clientv3.OpPut("job/rival", ""))
	require.NoError(c.t, err)
	campaign := etcdtest.Go(func() error { return e.Campaign(c.ctx, "") })
	etcdtest.RequireBlocked(c.t, campaign)
	require.NoError(c.t, leave())
	return campaign.Wait(c.t)
}

func (c candidate) refuse() {
	c.faults.Refuse(fault.Txn, 1, codes.PermissionDenied, "etcdserver: permission denied")
}

// election_leading has to stay after a failure, or no alert fires when all candidates have failed.
func TestTrace_CandidateThatHasLeft(t *testing.T) {
	for name, tc := range map[string]struct {
		leave  func(candidate) error
		failed bool
	}{
		"RunLeader fails":      {func(c candidate) error { return c.run(fail) }, true},
		"RunLeader panics":     {recovering(func(c candidate) { c.run(failWithPanic) }), true},
		"RunLeader is refused": {func(c candidate) error { c.refuse(); return c.run(fail) }, true},
		"RunLeader is stopped": {func(c candidate) error { return c.run(failWhenStopped) }, false},
		"RunLeader is stopped after a loss": {func(c candidate) error {
			return c.run(func(ctx context.Context) error {
				c.network.Stall(2 * time.Minute)
				<-ctx.Done()
				return ctx.Err()
			})
		}, false},
		"Lead fails":          {func(c candidate) error { return c.election().Lead(c.ctx, "", fail) }, true},
		"Lead panics":         {recovering(func(c candidate) { c.election().Lead(c.ctx, "", failWithPanic) }), true},
		"Lead is stopped":     {func(c candidate) error { return c.election().Lead(c.ctx, "", failWhenStopped) }, false},
		"Campaign is refused": {func(c candidate) error { c.refuse(); return c.election().Campaign(c.ctx, "") }, true},
		"standby resigns": {func(c candidate) error {
			e := c.election()
			return c.standBy(e, func() error { return e.Resign(c.ctx) })
		}, false},
		"standby closes its session": {func(c candidate) error {
			s := c.session()
			return c.standBy(concurrency.NewElection(s, "job"), s.Close)
		}, false},
		"standby orphans its session": {func(c candidate) error {
			s := c.session(concurrency.WithTTL(10))
			return c.standBy(concurrency.NewElection(s, "job"), func() error { s.Orphan(); return nil })
		}, false},
		"standby cancels its session": {func(c candidate) error {
			ctx, cancel := context.WithCancel(c.ctx)
			s := c.session(concurrency.WithTTL(10), concurrency.WithContext(ctx))
			return c.standBy(concurrency.NewElection(s, "job"), func() error { cancel(); return nil })
		}, false},
		"leader cancels its session with a cause": {func(c candidate) error {
			ctx, cancel := context.WithCancelCause(c.ctx)
			s := c.session(concurrency.WithContext(ctx))
			require.NoError(c.t, concurrency.NewElection(s, "job").Campaign(c.ctx, ""))
			cancel(errors.New("terminated"))
			return ctx.Err()
		}, false},
		"standby times out": {func(c candidate) error {
			return c.standBy(c.election(), func() error { <-c.ctx.Done(); return nil })
		}, false},
		"Campaign times out in an outage": {func(c candidate) error {
			e := c.election()
			c.network.Stall(time.Minute)
			ctx, cancel := context.WithTimeout(c.ctx, 5*time.Second)
			defer cancel()
			return e.Campaign(ctx, "")
		}, true},
		"standby loses the session whose context it uses": {func(c candidate) error {
			s := c.session(concurrency.WithTTL(10))
			c.ctx = s.Ctx()
			return c.standBy(concurrency.NewElection(s, "job"), func() error { c.network.Stall(time.Minute); return nil })
		}, true},
		"RunLeader cancels and fails": {func(c candidate) error {
			work := cancelAndFail(&c)
			return c.run(work)
		}, true},
		"Lead cancels and fails": {func(c candidate) error {
			work := cancelAndFail(&c)
			return c.election().Lead(c.ctx, "", work)
		}, true},
		"standby loses its session": {func(c candidate) error {
			s := c.session()
			return c.standBy(concurrency.NewElection(s, "job"), func() error {
				_, err := c.client.Revoke(c.ctx, s.Lease())
				return err
			})
		}, true},
	} {
		t.Run(name, func(t *testing.T) {
			virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
				t := b.T()
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()
				r := newReplica(b, "replica")
				require.Error(t, tc.leave(candidate{r, t, ctx}))
				time.Sleep(3 * time.Minute)
				values := scrape(t, r.registry)
				leading, exported := values[`election_leading{name="job"}`]
				require.Equal(t, tc.failed, exported)
				require.Zero(t, leading)
				if !tc.failed {
					require.Positive(t, values["lock_session_left_seconds"])
				}
			})
		})
	}
}

func TestTrace_RestartAfterAFailureCountsAsALoss(t *testing.T) {
	const lost = `lock_lost_total{cause="other",name="job"}`
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t := b.T()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		c := candidate{newReplica(b, "replica"), t, ctx}
		require.Error(t, c.run(fail))
		require.Zero(t, scrape(t, c.registry)[lost], "without the option")

		failures := 0
		work := func(ctx context.Context, e *concurrency.Election) error {
			if failures == 1 {
				defer e.Resign(ctx)
			}
			return fail(ctx)
		}
		require.Error(t, concurrency.RunLeader(ctx, c.client, "job", "", work, concurrency.WithTrace(c.trace), concurrency.WithRestart(func(error) {
			failures++
			values := scrape(t, c.registry)
			require.EqualValues(t, failures, values[lost])
			require.Contains(t, values, `election_leading{name="job"}`)
		})))
		require.Greater(t, failures, 1)
	})
}
