package tenants

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency"
)

func TestSTM_SeesOnlyItsValues(t *testing.T) {
	run(t, func(u *tenant) {
		u.each(20, func(ctx context.Context, _ int) error {
			_, err := concurrency.NewSTM(u.client, func(stm concurrency.STM) error {
				log := stm.Get("log")
				assert.Empty(u.t, strings.ReplaceAll(log, u.name, ""))
				stm.Put("log", log+u.name)
				return nil
			}, concurrency.WithAbortContext(ctx))
			return err
		})
	})
}

func TestSTM_Retry(t *testing.T) {
	run(t, func(u *tenant) {
		consume := func(ctx context.Context) error {
			_, err := concurrency.NewSTM(u.client, func(stm concurrency.STM) error {
				if stm.Get("item") == "" {
					stm.Retry()
				}
				assert.Equal(u.t, u.name, stm.Get("item"))
				stm.Del("item")
				return nil
			}, concurrency.WithAbortContext(ctx))
			return err
		}
		u.waitsFor(consume, func(ctx context.Context) error {
			_, err := u.outside.Client().Put(ctx, "item", u.name)
			return err
		})
	})
}

func TestBarrier(t *testing.T) {
	run(t, func(u *tenant) {
		own, outside := concurrency.NewBarrier(u.client, name), concurrency.NewBarrier(u.outside.Client(), name)
		u.must(own.Hold)
		u.waitsFor(own.Wait, outside.Release)
		u.must(func(ctx context.Context) error { return own.HoldWith(ctx, u.session) })
		u.must(own.Release)
	})
}

func TestDoubleBarrier(t *testing.T) {
	run(t, func(u *tenant) {
		own, outside := concurrency.NewDoubleBarrier(u.session, name, 2), concurrency.NewDoubleBarrier(u.outside, name, 2)
		u.waitsFor(own.Enter, outside.Enter)
		u.waitsFor(own.Leave, outside.Leave)
	})
}

func TestObservers(t *testing.T) {
	observers := map[string]func(ctx context.Context, u *tenant) string{
		"Observe": func(ctx context.Context, u *tenant) string {
			ctx, cancel := context.WithCancel(ctx)
			responses := concurrency.NewElection(u.session, name).Observe(ctx)
			first := <-responses
			cancel()
			for range responses { // the call lasts until the channel is closed
			}
			return string(first.Kvs[0].Value)
		},
		"LeadersOf": func(ctx context.Context, u *tenant) string {
			for leader, err := range concurrency.LeadersOf(ctx, u.client, name) {
				if err != nil || !leader.Vacant() {
					return leader.Value
				}
			}
			return ""
		},
	}
	for kind, firstLeader := range observers {
		t.Run(kind, func(t *testing.T) {
			run(t, func(u *tenant) {
				leader := concurrency.NewElection(u.outside, name)
				u.waitsFor(func(ctx context.Context) error {
					assert.Equal(u.t, u.name, firstLeader(ctx, u))
					return nil
				}, func(ctx context.Context) error { return leader.Campaign(ctx, u.name) })
				require.NoError(u.t, leader.Resign(u.t.Context()))
			})
		})
	}
}

func TestElection_Values(t *testing.T) {
	run(t, func(u *tenant) {
		ctx, e := u.context(), concurrency.NewElection(u.session, name)
		require.NoError(u.t, e.Campaign(ctx, "first"))
		require.NoError(u.t, e.Proclaim(ctx, u.name))

		resp, err := e.Leader(ctx)
		require.NoError(u.t, err)
		require.Equal(u.t, u.name, string(resp.Kvs[0].Value))
		leader, err := concurrency.LeaderOf(ctx, u.client, name)
		require.NoError(u.t, err)
		require.Equal(u.t, u.name, leader.Value)

		line, err := concurrency.Inspect(ctx, u.client, name, concurrency.WithLeases())
		require.NoError(u.t, err)
		require.Len(u.t, line.Participants, 1)
		lines, err := concurrency.InspectPrefix(ctx, u.client, "locks/")
		require.NoError(u.t, err)
		require.Len(u.t, lines, 1)

		u.must(concurrency.ResumeElection(u.session, name, e.Key(), e.Rev()).Resign)
	})
}

func TestRunLeader(t *testing.T) {
	run(t, func(u *tenant) {
		rival := concurrency.NewElection(u.outside, name)
		require.NoError(u.t, rival.Campaign(u.t.Context(), u.name))
		onlyOwn := concurrency.WithLeaders(func(l concurrency.Leader) { assert.True(u.t, l.Vacant() || l.Value == u.name, l.Value) })

		u.waitsFor(func(ctx context.Context) error {
			return concurrency.RunLeader(ctx, u.client, name, u.name, func(context.Context) error {
				time.Sleep(500 * time.Millisecond)
				return nil
			}, onlyOwn)
		}, rival.Resign)
	})
}

// ResumeMutex takes no context, so the watch of its key has the values of the session.
func TestResumeMutex(t *testing.T) {
	run(t, func(u *tenant) {
		s, err := concurrency.NewSession(u.client, concurrency.WithContext(u.context()))
		require.NoError(u.t, err)
		defer s.Close()
		m := concurrency.NewMutex(s, name)
		u.must(m.Lock)

		u.endsAt(concurrency.ResumeMutex(s, name, m.Key(), m.Rev()).Ctx().Done(), u.deleteAll)
	})
}
