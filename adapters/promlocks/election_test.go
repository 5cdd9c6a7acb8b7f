package promlocks_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/concurrencytest"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
)

// fail returns an error that looks like the end of a context.
func fail(context.Context) error { return fmt.Errorf("database: %w", context.DeadlineExceeded) }

func failWhenStopped(ctx context.Context) error {
	<-ctx.Done()
	return fail(ctx)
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

func (c candidate) session() *concurrency.Session {
	s, err := concurrency.NewSession(c.client, concurrency.WithTrace(c.trace))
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
	fault.Wrap(c.client).Refuse(fault.Txn, 1, codes.PermissionDenied, "etcdserver: permission denied")
}

// election_leading has to stay after a failure, or no alert fires when all candidates have failed.
func TestTrace_CandidateThatHasLeft(t *testing.T) {
	for name, tc := range map[string]struct {
		leave  func(candidate) error
		failed bool
	}{
		"RunLeader fails":      {func(c candidate) error { return c.run(fail) }, true},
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
		"standby loses its session": {func(c candidate) error {
			s := c.session()
			return c.standBy(concurrency.NewElection(s, "job"), func() error {
				_, err := c.client.Revoke(c.ctx, s.Lease())
				return err
			})
		}, true},
	} {
		t.Run(name, func(t *testing.T) {
			concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()
				r := newReplica(t, etcd)
				require.Error(t, tc.leave(candidate{r, t, ctx}))
				time.Sleep(3 * time.Minute)
				leading, exported := scrape(t, r.registry)[`election_leading{name="job"}`]
				require.Equal(t, tc.failed, exported)
				require.Zero(t, leading)
			})
		})
	}
}
