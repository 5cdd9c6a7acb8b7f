package concurrency_test

import (
	"context"
	"encoding/json"
	"io"
	"os"
	"os/exec"
	"runtime"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
)

func TestCtxOfNothingHeld(t *testing.T) {
	eachKind(t, func(t *testing.T, kind func(*concurrency.Session, string) holder) {
		l := newLockTest(t)
		h := kind(l.session, l.name)
		has := func(when string) {
			require.Error(t, h.Ctx().Err(), when)
			require.Equal(t, h.released, context.Cause(h.Ctx()), when)
			require.Empty(t, h.Key(), when)
			require.Zero(t, h.Rev(), when)
		}
		has("before the first time")
		require.NoError(t, h.take(t.Context()))
		require.NoError(t, h.Ctx().Err())
		require.NoError(t, h.giveBack(t.Context()))
		has("after it was given back")
		rival := kind(session(t, l.outside), l.name)
		require.NoError(t, rival.take(t.Context()))
		call := etcdtest.Go(func() error { return h.take(t.Context()) })
		l.waitKeys(t, 2)
		has("while it waits")
		require.NoError(t, rival.giveBack(t.Context()))
		require.NoError(t, call.Wait(t))
		require.NoError(t, h.Ctx().Err())
	})
}

func TestCtxLasts(t *testing.T) {
	eachKind(t, func(t *testing.T, kind func(*concurrency.Session, string) holder) {
		t.Run("while it is owned, one for all who ask", func(t *testing.T) {
			t.Parallel()
			l, h := taken(t, kind)
			ctx := h.Ctx()
			require.NoError(t, ctx.Err())
			var wg sync.WaitGroup
			for range 8 {
				wg.Go(func() { assert.Same(t, ctx, h.Ctx()) })
			}
			wg.Wait()
			require.NoError(t, h.take(t.Context()), "taken again by the same handle")
			require.Same(t, ctx, h.Ctx())
			l.watched(t, 1)
			require.NoError(t, ctx.Err())
		})
		t.Run("who takes it again has a new one", func(t *testing.T) {
			t.Parallel()
			_, h := taken(t, kind)
			first := h.Ctx()
			require.NoError(t, h.giveBack(t.Context()))
			require.NoError(t, h.take(t.Context()))
			second := h.Ctx()
			require.NotSame(t, first, second)
			require.Error(t, first.Err())
			require.NoError(t, second.Err())
		})
		t.Run("who doesn't ask doesn't pay", func(t *testing.T) {
			t.Parallel()
			l := lockTestOn(t, etcdtest.New(t)) // where nobody else writes, and calls for a look
			h := kind(l.session, l.name)
			require.NoError(t, h.take(t.Context()))
			require.Equal(t, "Txn 1", l.calls())
			h.Ctx()
			l.watched(t, 1)
			require.Equal(t, "Txn 1, Watch 1", l.calls())
			h.Ctx()
			require.NoError(t, h.giveBack(t.Context()))
			require.Equal(t, "Txn 2, Watch 1", l.calls())
		})
		t.Run("the watch ends with it", func(t *testing.T) {
			t.Parallel()
			c := client(t)
			spy := &watchSpy{Watcher: c.Watcher}
			c.Watcher = spy
			h := kind(session(t, c), prefix(t))
			require.NoError(t, h.take(t.Context()))
			h.Ctx()
			etcdtest.Eventually(t, func() bool { return len(spy.all()) == 1 }, "a watch")
			require.NoError(t, spy.all()[0].Err())
			require.NoError(t, h.giveBack(t.Context()))
			requireClosed(t, spy.all()[0].Done(), "the end of the watch")
		})
	})
}

func TestCtxEnds(t *testing.T) {
	type loss struct {
		how   string
		lose  func(t *testing.T, l *lockTest, h holder)
		cause error // nil: that of a release
	}
	losses := []loss{
		{"by the release", func(t *testing.T, l *lockTest, h holder) {
			require.NoError(t, h.giveBack(t.Context()))
		}, nil},
		{"when anybody deletes the key", func(t *testing.T, l *lockTest, h holder) {
			l.delete(t, h.Key())
		}, concurrency.ErrKeyDeleted},
		{"when another handle of the session resigns", func(t *testing.T, l *lockTest, h holder) {
			other := leadershipOf(l.session, l.name)
			require.NoError(t, other.take(t.Context()))
			require.NoError(t, other.giveBack(t.Context()))
		}, concurrency.ErrKeyDeleted},
		{"when the lease is revoked, long before the next renewal", func(t *testing.T, l *lockTest, h holder) {
			revoke(t, l.outside, l.session)
		}, concurrency.ErrSessionExpired},
		{"when the session is closed", func(t *testing.T, l *lockTest, h holder) {
			require.NoError(t, l.session.Close())
		}, context.Canceled},
		{"when the session is orphaned", func(t *testing.T, l *lockTest, h holder) {
			revokedAtEnd(t, l.outside, l.session.Lease())
			l.session.Orphan()
		}, context.Canceled},
		{"when the client is closed", func(t *testing.T, l *lockTest, h holder) {
			revokedAtEnd(t, l.outside, l.session.Lease())
			l.client.Close()
		}, concurrency.ErrClientClosed},
	}
	eachKind(t, func(t *testing.T, kind func(*concurrency.Session, string) holder) {
		for _, loss := range losses {
			t.Run(loss.how, func(t *testing.T) {
				t.Parallel()
				l, h := taken(t, kind)
				ctx := h.Ctx()
				loss.lose(t, l, h)
				want := loss.cause
				if want == nil {
					want = h.released
				}
				if got := cause(t, ctx); want == concurrency.ErrSessionExpired {
					require.ErrorIs(t, got, want, "the watch tells of the key, or a renewal of the lease")
				} else {
					require.Equal(t, want, got)
				}
			})
		}
	})
}

func TestCtxSeesADeletionBetweenReadAndWatch(t *testing.T) {
	eachKind(t, func(t *testing.T, kind func(*concurrency.Session, string) holder) {
		l, h := taken(t, kind)
		held := l.faults.Hold(fault.Watch, 1)
		ctx := h.Ctx()
		requireClosed(t, held.Reached(), "the watch is about to begin")
		l.delete(t, h.Key())
		require.NoError(t, ctx.Err())
		held.Open()
		require.ErrorIs(t, cause(t, ctx), concurrency.ErrSessionExpired)
	})
}

func TestCtxSurvivesWatchesThatBreak(t *testing.T) {
	eachKind(t, func(t *testing.T, kind func(*concurrency.Session, string) holder) {
		l, h := taken(t, kind)
		l.faults.BrokenWatch(1, rpctypes.ErrCompacted)
		l.faults.BrokenWatch(2, nil)
		later := l.faults.BreakWatch(3, rpctypes.ErrNoLeader)
		ctx := h.Ctx()
		requireClosed(t, later.Reached(), "the third")
		later.Open()
		l.watched(t, 4)
		require.NoError(t, ctx.Err())
		l.delete(t, h.Key())
		require.ErrorIs(t, cause(t, ctx), concurrency.ErrSessionExpired)
	})
}

// The same key put again is another ticket.
func TestCtxEndsThoughItsKeyIsPutAgain(t *testing.T) {
	eachKind(t, func(t *testing.T, kind func(*concurrency.Session, string) holder) {
		l, h := taken(t, kind)
		broken := l.faults.BreakWatch(1, nil)
		held := l.faults.Hold(fault.Watch, 2)
		ctx := h.Ctx()
		requireClosed(t, broken.Reached(), "the watch")
		look := l.faults.Hold(fault.Get, 1)
		broken.Open()
		requireClosed(t, look.Reached(), "it looks again")
		l.delete(t, h.Key())
		_, err := l.outside.Put(t.Context(), h.Key(), "", clientv3.WithLease(l.session.Lease()))
		require.NoError(t, err)
		look.Open()
		require.ErrorIs(t, cause(t, ctx), concurrency.ErrSessionExpired)
		held.Open()
	})
}

func TestCtxSurvivesFaultsOfTheFirstRead(t *testing.T) {
	eachKind(t, func(t *testing.T, kind func(*concurrency.Session, string) holder) {
		l, h := taken(t, kind)
		l.faults.Refuse(fault.Get, 2, codes.Unavailable, "away")
		ctx := h.Ctx()
		l.watched(t, 1)
		require.NoError(t, ctx.Err())
	})
}

func TestCtxSurvivesACutWithACompaction(t *testing.T) {
	eachKind(t, func(t *testing.T, kind func(*concurrency.Session, string) holder) {
		own := etcdtest.New(t) // others on the shared server read what was
		for _, deleted := range []bool{false, true} {
			p, l := remoteLockTest(t, own)
			h := kind(l.session, l.name)
			require.NoError(t, h.take(t.Context()))
			ctx := h.Ctx()
			l.watched(t, 1)
			p.Refuse()
			p.Cut()
			if deleted {
				l.delete(t, h.Key())
			}
			compacted(t, l.outside, l.name+"-noise", 20)
			p.Accept()
			if !deleted {
				// The next event of the watch is the deletion.
				require.NoError(t, concurrency.NewMutex(l.session, l.name+"-other").Lock(t.Context()))
				require.NoError(t, ctx.Err())
				l.delete(t, h.Key())
			}
			require.ErrorIs(t, cause(t, ctx), concurrency.ErrSessionExpired)
			require.NoError(t, l.session.Ctx().Err())
		}
	})
}

func TestCtxSurvivesACompactionBetweenReadAndWatch(t *testing.T) {
	eachKind(t, func(t *testing.T, kind func(*concurrency.Session, string) holder) {
		own := etcdtest.New(t) // compaction is everybody's
		for _, deleted := range []bool{false, true} {
			l := &lockTest{name: prefix(t), client: own.Client(t), outside: own.Client(t)}
			l.faults = counted(t, l.client)
			l.session = session(t, l.client)
			h := kind(l.session, l.name)
			require.NoError(t, h.take(t.Context()))
			if deleted {
				l.faults.Before(fault.Watch, 1, func() { l.delete(t, h.Key()) })
			}
			l.faults.CompactBeforeWatch(1, l.name+"-noise")
			ctx := h.Ctx()
			if !deleted {
				l.watched(t, 1)
				require.NoError(t, ctx.Err())
				l.delete(t, h.Key())
			}
			require.ErrorIs(t, cause(t, ctx), concurrency.ErrSessionExpired)
			require.NoError(t, l.session.Ctx().Err())
		}
	})
}

// Others may ask for them on the same client.
func TestCtxSurvivesReportsOfProgress(t *testing.T) {
	eachKind(t, func(t *testing.T, kind func(*concurrency.Session, string) holder) {
		l, h := taken(t, kind)
		ctx := h.Ctx()
		l.watched(t, 1)
		// Another watch on the same stream gets the progress, too.
		bound, cancel := context.WithCancel(clientv3.WithRequireLeader(t.Context()))
		defer cancel()
		mine := l.client.Watch(bound, l.name+"-mine", clientv3.WithCreatedNotify())
		require.True(t, (<-mine).Created)
		// A server whose watches are not all up to date does not answer. A report goes to
		// all watches of the stream, a second one after the first.
		reports := 0
		etcdtest.Eventually(t, func() bool {
			require.NoError(t, l.client.RequestProgress(bound))
			select {
			case report := <-mine:
				require.True(t, report.IsProgressNotify())
				reports++
			default:
			}
			return reports == 2
		}, "reports of progress")
		require.NoError(t, ctx.Err())
		l.delete(t, h.Key())
		require.ErrorIs(t, cause(t, ctx), concurrency.ErrSessionExpired)
	})
}

func TestCtxEndsJustBeforeTheDeletionIsSent(t *testing.T) {
	eachKind(t, func(t *testing.T, kind func(*concurrency.Session, string) holder) {
		l, h := taken(t, kind)
		ctx := h.Ctx()
		sent := l.faults.Hold(fault.Txn, 1)
		call := etcdtest.Go(func() error { return h.giveBack(t.Context()) })
		requireClosed(t, sent.Reached(), "the deletion is about to be sent")
		require.Error(t, ctx.Err())
		require.Equal(t, h.released, context.Cause(ctx))
		l.waitKeys(t, 1)
		sent.Open()
		require.NoError(t, call.Wait(t))
	})
}

func TestCtxHasEndedDuringTheRelease(t *testing.T) {
	eachKind(t, func(t *testing.T, kind func(*concurrency.Session, string) holder) {
		l, h := taken(t, kind)
		sent := l.faults.Hold(fault.Txn, 1)
		call := etcdtest.Go(func() error { return h.giveBack(t.Context()) })
		requireClosed(t, sent.Reached(), "the deletion is about to be sent")
		require.Error(t, h.Ctx().Err())
		require.Equal(t, h.released, context.Cause(h.Ctx()))
		sent.Open()
		require.NoError(t, call.Wait(t))
		require.Zero(t, l.faults.Count(fault.Watch))
	})
}

func TestCtxStaysEndedWhenTheReleaseFailsUntilItIsTakenAgain(t *testing.T) {
	eachKind(t, func(t *testing.T, kind func(*concurrency.Session, string) holder) {
		l, h := taken(t, kind)
		ctx := h.Ctx()
		rev := h.Rev()
		l.faults.Refuse(fault.Txn, 1, codes.PermissionDenied, "etcdserver: permission denied")
		l.faults.Hold(fault.Txn, 2) // that of the clean-up
		require.Equal(t, rpctypes.ErrPermissionDenied, h.giveBack(t.Context()))
		require.Equal(t, h.released, cause(t, ctx))
		require.Error(t, h.Ctx().Err())
		l.waitKeys(t, 1)
		require.NoError(t, h.take(t.Context()))
		require.NoError(t, h.Ctx().Err())
		require.Greater(t, h.Rev(), rev, "another ticket")
	})
}

func TestCtxEndsWithAReleaseWhoseContextHasEndedBefore(t *testing.T) {
	eachKind(t, func(t *testing.T, kind func(*concurrency.Session, string) holder) {
		_, h := taken(t, kind)
		ctx := h.Ctx()
		require.Equal(t, context.Canceled, h.giveBack(cancelled()))
		require.Equal(t, h.released, cause(t, ctx))
		require.NoError(t, h.take(t.Context()))
		require.NoError(t, h.Ctx().Err(), "it is held")
		require.NoError(t, h.giveBack(t.Context()))
	})
}

func TestCtxEndsWithAReleaseThoughTheServerCannotBeReached(t *testing.T) {
	eachKind(t, func(t *testing.T, kind func(*concurrency.Session, string) holder) {
		p, l := remoteLockTest(t, server(t))
		h := kind(l.session, l.name)
		require.NoError(t, h.take(t.Context()))
		ctx := h.Ctx()
		p.Stall()
		bound, cancel := context.WithCancel(t.Context())
		call := etcdtest.Go(func() error { return h.giveBack(bound) })
		require.Equal(t, h.released, cause(t, ctx))
		cancel()
		require.Equal(t, context.Canceled, call.Wait(t))
		p.Resume()
		require.NoError(t, h.giveBack(t.Context()))
		l.waitKeys(t, 0)
	})
}

// What a call proves about the key ends the context, if the watch has not yet.
func TestCtxEndsByWhatACallShows(t *testing.T) {
	t.Parallel()
	t.Run("Lock is given another ticket", func(t *testing.T) {
		t.Parallel()
		l, h := taken(t, lockOf)
		for range 20 { // what comes of another goroutine may come in time once
			l.faults.Hold(fault.Watch, 1)
			ctx, rev := h.Ctx(), h.Rev()
			l.delete(t, h.Key())
			require.NoError(t, h.take(t.Context()))
			select { // Err would look by itself
			case <-ctx.Done():
			default:
				require.Fail(t, "the context has not ended")
			}
			require.Greater(t, h.Rev(), rev)
			require.ErrorIs(t, context.Cause(ctx), concurrency.ErrSessionExpired)
			require.NoError(t, h.Ctx().Err())
		}
	})
	t.Run("TryLock finds another owner", func(t *testing.T) {
		t.Parallel()
		l := newLockTest(t)
		require.NoError(t, l.mutex.Lock(t.Context()))
		l.faults.Hold(fault.Watch, 1)
		ctx := l.mutex.Ctx()
		l.delete(t, l.mutex.Key())
		l.held(t)
		require.Equal(t, concurrency.ErrLocked, l.mutex.TryLock(t.Context()))
		require.Error(t, ctx.Err())
		require.ErrorIs(t, context.Cause(ctx), concurrency.ErrSessionExpired)
		require.Equal(t, concurrency.ErrLockReleased, context.Cause(l.mutex.Ctx()))
	})
	t.Run("Proclaim finds that it does not lead", func(t *testing.T) {
		t.Parallel()
		b := newElectionFixture(t, server(t))
		b.wins(t, b.election, "value")
		b.faults.Hold(fault.Watch, 1)
		ctx := b.election.Ctx()
		b.delete(t, b.election.Key())
		require.Equal(t, concurrency.ErrElectionNotLeader, b.election.Proclaim(t.Context(), "new"))
		require.Error(t, ctx.Err())
		require.ErrorIs(t, context.Cause(ctx), concurrency.ErrSessionExpired)
	})
	t.Run("not by what leaves the leader the leader", func(t *testing.T) {
		t.Parallel()
		b := newElectionFixture(t, server(t))
		b.wins(t, b.election, "value")
		ctx := b.election.Ctx()
		require.NoError(t, b.election.Proclaim(t.Context(), "new"))
		b.wins(t, b.election, "newer")
		require.NoError(t, ctx.Err())
		require.Same(t, ctx, b.election.Ctx())
		twin := concurrency.ResumeElection(b.session, b.name, b.election.Key(), b.election.Rev())
		require.NoError(t, twin.Ctx().Err(), "resumed")
		b.delete(t, b.election.Key())
		require.ErrorIs(t, cause(t, ctx), concurrency.ErrSessionExpired)
		require.ErrorIs(t, cause(t, twin.Ctx()), concurrency.ErrSessionExpired)
	})
}

func TestCtxThatMayNotWatch(t *testing.T) {
	t.Parallel()
	t.Run("ends with that error", func(t *testing.T) {
		t.Parallel()
		own := authServer(t)
		c := restrictedClient(t, own, "mine/")
		s := session(t, c)
		m := concurrency.NewMutex(s, "mine")
		require.NoError(t, m.Lock(t.Context()))
		root := rootOf(t, own)
		_, err := root.RoleRevokePermission(t.Context(), "guest", "mine/", clientv3.GetPrefixRangeEnd("mine/"))
		require.NoError(t, err)
		require.Equal(t, rpctypes.ErrPermissionDenied, cause(t, m.Ctx()))
	})
	t.Run("also when it comes later", func(t *testing.T) {
		t.Parallel()
		l := newLockTest(t)
		require.NoError(t, l.mutex.Lock(t.Context()))
		watch := l.faults.BreakWatch(1, rpctypes.ErrPermissionDenied)
		ctx := l.mutex.Ctx()
		requireClosed(t, watch.Reached(), "the watch")
		l.faults.Refuse(fault.Get, 1, codes.PermissionDenied, "etcdserver: permission denied")
		watch.Open()
		require.Equal(t, rpctypes.ErrPermissionDenied, cause(t, ctx))
	})
}

// What a handle says of itself once its ownership is over and this process knows it.
func TestAHandleReportsALostOwnership(t *testing.T) {
	eachKind(t, func(t *testing.T, kind func(*concurrency.Session, string) holder) {
		for how, lose := range map[string]func(t *testing.T, l *lockTest, h holder){
			"its key was deleted, which Ctx has noticed": func(t *testing.T, l *lockTest, h holder) {
				ctx := h.Ctx()
				l.delete(t, h.Key())
				require.ErrorIs(t, cause(t, ctx), concurrency.ErrSessionExpired)
			},
			"another handle has resigned": func(t *testing.T, l *lockTest, h holder) {
				twin := leadershipOf(l.session, l.name)
				require.NoError(t, twin.take(t.Context()))
				require.Equal(t, h.Key(), twin.Key())
				require.NoError(t, twin.giveBack(t.Context()))
			},
			"another handle has begun to resign": func(t *testing.T, l *lockTest, h holder) {
				twin := leadershipOf(l.session, l.name)
				require.NoError(t, twin.take(t.Context()))
				require.Equal(t, context.Canceled, twin.giveBack(cancelled()))
			},
			"another handle was given a later ticket": func(t *testing.T, l *lockTest, h holder) {
				l.delete(t, h.Key())
				twin := kind(l.session, l.name)
				require.NoError(t, twin.take(t.Context()))
				require.NotEmpty(t, twin.Key())
				require.NoError(t, twin.giveBack(t.Context()))
			},
		} {
			t.Run(how, func(t *testing.T) {
				t.Parallel()
				l, h := taken(t, kind)
				guard := h.owns()
				lose(t, l, h)
				require.Empty(t, h.Key())
				require.Zero(t, h.Rev())
				require.NotEqual(t, guard, h.owns())
				resp, err := l.outside.Txn(t.Context()).If(h.owns()).Commit()
				require.NoError(t, err)
				require.False(t, resp.Succeeded)
				require.Error(t, h.Ctx().Err())
				runs := 0
				require.NoError(t, h.during(t.Context(), func(ctx context.Context) error {
					runs++
					require.NotEmpty(t, h.Key())
					return ctx.Err()
				}), "it acquires anew")
				require.Equal(t, 1, runs)
				require.NoError(t, h.take(t.Context()))
				require.NoError(t, h.giveBack(t.Context()))
			})
		}
		t.Run("the lease was revoked", func(t *testing.T) {
			t.Parallel()
			l, h := taken(t, kind, concurrency.WithTTL(6))
			revoke(t, l.outside, l.session)
			requireClosed(t, l.session.Done(), "the session")
			require.Empty(t, h.Key())
			require.Zero(t, h.Rev())
			requireExpired(t, h.during(t.Context(), mustNotRun(t)))
			require.NoError(t, h.giveBack(t.Context()))
		})
	})
}

// The member to which the holder is connected answers, but nothing that takes a quorum.
func TestLossByPartition(t *testing.T) {
	eachKind(t, func(t *testing.T, kind func(*concurrency.Session, string) holder) {
		eachPartition(t, func(t *testing.T, i *partitionedCluster) {
			l := i.lockTest(t)
			h, rival := kind(l.session, l.name), kind(session(t, l.outside), l.name)
			require.NoError(t, h.take(t.Context()))
			ctx := h.Ctx()
			l.watched(t, 1)
			call := etcdtest.Go(func() error { return rival.take(t.Context()) })
			l.waitKeys(t, 2)
			i.part(t)
			require.ErrorIs(t, cause(t, ctx), concurrency.ErrSessionExpired)
			require.True(t, call.Running(), "a rival is in")
			require.False(t, time.Now().Before(l.session.Deadline()), "too early")
			require.NoError(t, call.Wait(t))
			i.rejoin(t)
			require.NoError(t, h.giveBack(t.Context()))
			require.NoError(t, rival.Ctx().Err(), "what the former holder does is nothing to it")
			l.waitKeys(t, 1)
		})
	})
}

func TestTheEndOfAClientRevivesNoOwnership(t *testing.T) {
	t.Parallel()
	l := newLockTest(t)
	e := concurrency.NewElection(l.session, l.name+"-election")
	require.NoError(t, l.mutex.Lock(t.Context()))
	require.NoError(t, e.Campaign(t.Context(), "value"))
	require.NoError(t, l.session.Close())
	for _, end := range []func() error{func() error { return nil }, l.client.Close} {
		require.NoError(t, end())
		require.Empty(t, l.mutex.Key())
		require.Zero(t, l.mutex.Rev())
		require.Equal(t, concurrency.ErrElectionNotLeader, e.Proclaim(t.Context(), "value"))
	}
	require.Equal(t, context.Canceled, l.mutex.Do(t.Context(), mustNotRun(t)))
}

func TestDoRunsTheWorkWhileItIsHeld(t *testing.T) {
	eachKind(t, func(t *testing.T, kind func(*concurrency.Session, string) holder) {
		type key struct{}
		l := newLockTest(t)
		h := kind(l.session, l.name)
		outer := context.WithValue(t.Context(), key{}, "of the caller")
		runs := 0
		require.NoError(t, h.during(outer, func(ctx context.Context) error {
			runs++
			require.NoError(t, ctx.Err())
			require.Equal(t, "of the caller", ctx.Value(key{}))
			require.NoError(t, h.Ctx().Err())
			kvs := etcdtest.Keys(t, l.outside, l.name+"/")
			require.Len(t, kvs, 1)
			require.Equal(t, kvs[0].CreateRevision, h.Rev())
			return nil
		}))
		require.Equal(t, 1, runs)
		require.Empty(t, etcdtest.Keys(t, l.outside, l.name+"/"))
		require.Empty(t, h.Key())
		require.Error(t, h.Ctx().Err())
	})
}

func TestDoRunsTheWorkAfterItsTurnHasComeAgainAndAgain(t *testing.T) {
	eachKind(t, func(t *testing.T, kind func(*concurrency.Session, string) holder) {
		l := newLockTest(t)
		var running, runs atomic.Int64
		var wg sync.WaitGroup
		for range 4 {
			h := kind(session(t, l.outside), l.name)
			wg.Go(func() {
				for range 5 {
					assert.NoError(t, h.during(t.Context(), func(context.Context) error {
						assert.Equal(t, int64(1), running.Add(1))
						runs.Add(1)
						running.Add(-1)
						return nil
					}))
				}
			})
		}
		wg.Wait()
		require.Equal(t, int64(20), runs.Load())
		l.waitKeys(t, 0)
	})
}

func TestDoEndsTheWorksContextBeforeTheDeletionIsSent(t *testing.T) {
	eachKind(t, func(t *testing.T, kind func(*concurrency.Session, string) holder) {
		l := newLockTest(t)
		h := kind(l.session, l.name)
		var inner context.Context
		var sent *fault.Gate
		call := etcdtest.Go(func() error {
			return h.during(t.Context(), func(ctx context.Context) error {
				inner, sent = ctx, l.faults.Hold(fault.Txn, 1)
				return nil
			})
		})
		etcdtest.Eventually(t, func() bool { return l.faults.Count(fault.Txn) == 2 }, "the deletion")
		requireClosed(t, sent.Reached(), "the deletion is about to be sent")
		l.waitKeys(t, 1)
		// Done comes first, because Err looks at the ownership and closes it.
		told := false
		select {
		case <-inner.Done():
			told = true
		default:
		}
		err := inner.Err()
		sent.Open()
		require.NoError(t, call.Wait(t))
		require.True(t, told, "a goroutine that the work has left behind waits for the end")
		require.Error(t, err, "a goroutine that the work has left behind believes that it is held")
	})
}

func TestDoNeverReleasesUnderTheWorkWhateverEndsItsContext(t *testing.T) {
	eachKind(t, func(t *testing.T, kind func(*concurrency.Session, string) holder) {
		l := newLockTest(t)
		h := kind(l.session, l.name)
		bound, cancel := context.WithCancel(t.Context())
		working, stopping, stopped := make(chan struct{}), make(chan struct{}), make(chan struct{})
		call := etcdtest.Go(func() error {
			return h.during(bound, func(ctx context.Context) error {
				close(working)
				<-ctx.Done()
				close(stopping)
				<-stopped
				return nil
			})
		})
		requireClosed(t, working, "the work runs") // its key exists a moment earlier
		l.waitKeys(t, 1)
		rival := kind(session(t, l.outside), l.name)
		next := etcdtest.Go(func() error { return rival.take(t.Context()) })
		l.waitKeys(t, 2)
		cancel()
		requireClosed(t, stopping, "the context of the work")
		require.True(t, next.Running())
		l.waitKeys(t, 2)
		close(stopped)
		require.NoError(t, call.Wait(t))
		require.NoError(t, next.Wait(t))
		l.waitKeys(t, 1)
	})
}

// doOutcomes are the errors of Do, and the work that it returns them for.
var doOutcomes = []struct {
	how    string
	work   func(t *testing.T, l *lockTest, h holder) func(context.Context) error
	single error   // nil: several, or none
	all    []error // of which each is reached by errors.Is
}{
	{"the work's own, as it is", func(t *testing.T, l *lockTest, h holder) func(context.Context) error {
		return func(context.Context) error { return errWork }
	}, errWork, nil},
	{"the loss, as it is", func(t *testing.T, l *lockTest, h holder) func(context.Context) error {
		return func(ctx context.Context) error { loseOwnership(t, l, h, ctx); return nil }
	}, concurrency.ErrKeyDeleted, nil},
	{"the loss that the work tells, once", func(t *testing.T, l *lockTest, h holder) func(context.Context) error {
		return func(ctx context.Context) error { loseOwnership(t, l, h, ctx); return context.Cause(ctx) }
	}, concurrency.ErrKeyDeleted, nil},
	{"the loss that the work tells in fewer words, once", func(t *testing.T, l *lockTest, h holder) func(context.Context) error {
		return func(ctx context.Context) error { loseOwnership(t, l, h, ctx); return concurrency.ErrSessionExpired }
	}, concurrency.ErrKeyDeleted, nil},
	{"the release's, as it is", func(t *testing.T, l *lockTest, h holder) func(context.Context) error {
		return func(context.Context) error { refuseRelease(l); return nil }
	}, rpctypes.ErrPermissionDenied, nil},
	{"the work's and the loss", func(t *testing.T, l *lockTest, h holder) func(context.Context) error {
		return func(ctx context.Context) error { loseOwnership(t, l, h, ctx); return errWork }
	}, nil, []error{errWork, concurrency.ErrSessionExpired}},
	{"the context's and the loss", func(t *testing.T, l *lockTest, h holder) func(context.Context) error {
		return func(ctx context.Context) error { loseOwnership(t, l, h, ctx); return ctx.Err() }
	}, nil, []error{context.Canceled, concurrency.ErrSessionExpired}},
	{"the work's and the release's", func(t *testing.T, l *lockTest, h holder) func(context.Context) error {
		return func(ctx context.Context) error { refuseRelease(l); return errWork }
	}, nil, []error{errWork, rpctypes.ErrPermissionDenied}},
	{"all three", func(t *testing.T, l *lockTest, h holder) func(context.Context) error {
		return func(ctx context.Context) error { loseOwnership(t, l, h, ctx); refuseRelease(l); return errWork }
	}, nil, []error{errWork, concurrency.ErrSessionExpired, rpctypes.ErrPermissionDenied}},
}

// loseOwnership loses what h owns, and waits for the end of the work's context.
func loseOwnership(t *testing.T, l *lockTest, h holder, ctx context.Context) {
	l.delete(t, h.Key())
	require.ErrorIs(t, cause(t, ctx), concurrency.ErrSessionExpired)
}

// refuseRelease has the next release refused.
func refuseRelease(l *lockTest) {
	l.faults.Refuse(fault.Txn, 1, codes.PermissionDenied, "etcdserver: permission denied")
}

func TestDoErrors(t *testing.T) {
	eachKind(t, func(t *testing.T, kind func(*concurrency.Session, string) holder) {
		for _, o := range doOutcomes {
			t.Run(o.how, func(t *testing.T) {
				t.Parallel()
				l := newLockTest(t)
				h := kind(l.session, l.name)
				err := h.during(t.Context(), o.work(t, l, h))
				require.NotContains(t, err.Error(), "\n")
				if o.single != nil {
					require.Equal(t, o.single, err)
				}
				for _, one := range o.all {
					require.ErrorIs(t, err, one)
				}
			})
		}
	})
}

func TestDoWhoseReleaseFailedCanBeRepeated(t *testing.T) {
	eachKind(t, func(t *testing.T, kind func(*concurrency.Session, string) holder) {
		l := newLockTest(t)
		h := kind(l.session, l.name)
		require.Equal(t, rpctypes.ErrPermissionDenied, h.during(t.Context(), func(context.Context) error {
			refuseRelease(l)
			l.faults.Hold(fault.Txn, 2) // that of the clean-up
			return nil
		}))
		l.waitKeys(t, 1)
		require.NoError(t, h.giveBack(t.Context()))
		l.waitKeys(t, 0)
		require.NoError(t, h.during(t.Context(), func(context.Context) error { return nil }))
	})
}

// An acquisition that failed runs no work.
func TestDoReturnsTheErrorOfTheAcquisition(t *testing.T) {
	eachKind(t, func(t *testing.T, kind func(*concurrency.Session, string) holder) {
		l := newLockTest(t)
		h := kind(l.session, l.name)
		require.Equal(t, context.Canceled, h.during(cancelled(), mustNotRun(t)))
		l.faults.Refuse(fault.Txn, 1, codes.PermissionDenied, "etcdserver: permission denied")
		require.Equal(t, rpctypes.ErrPermissionDenied, h.during(t.Context(), mustNotRun(t)))
		l.waitKeys(t, 0)
		revoke(t, l.outside, l.session)
		requireExpired(t, h.during(t.Context(), mustNotRun(t)))
	})
}

func TestDoReturnsTheErrorOfTheContextThatEndsAWait(t *testing.T) {
	eachKind(t, func(t *testing.T, kind func(*concurrency.Session, string) holder) {
		l := newLockTest(t)
		l.held(t)
		bound, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		defer cancel()
		require.Equal(t, context.DeadlineExceeded, kind(l.session, l.name).during(bound, mustNotRun(t)))
		l.waitKeys(t, 1)
	})
}

func TestDoLoss(t *testing.T) {
	eachKind(t, func(t *testing.T, kind func(*concurrency.Session, string) holder) {
		t.Run("that only the release shows", func(t *testing.T) {
			t.Parallel()
			l := newLockTest(t)
			h := kind(l.session, l.name)
			l.faults.Hold(fault.Watch, 1)
			require.Equal(t, concurrency.ErrSessionExpired, h.during(t.Context(), func(ctx context.Context) error {
				l.delete(t, h.Key())
				return nil
			}))
		})
		t.Run("leaves the rival's key alone", func(t *testing.T) {
			t.Parallel()
			l := newLockTest(t)
			h, rival := kind(l.session, l.name), kind(session(t, l.outside), l.name)
			err := h.during(t.Context(), func(ctx context.Context) error {
				l.delete(t, h.Key())
				require.NoError(t, rival.take(t.Context()))
				<-ctx.Done()
				return nil
			})
			require.Equal(t, concurrency.ErrKeyDeleted, err)
			l.waitKeys(t, 1)
			require.NoError(t, rival.Ctx().Err())
		})
		t.Run("by the deadline of an unreachable server", func(t *testing.T) {
			t.Parallel()
			p, l := remoteLockTest(t, server(t), concurrency.WithTTL(2))
			h := kind(l.session, l.name)
			err := h.during(t.Context(), func(ctx context.Context) error {
				p.Stall()
				require.ErrorIs(t, cause(t, ctx), concurrency.ErrSessionExpired)
				return nil
			})
			require.Equal(t, concurrency.ErrDeadline, err)
			require.Empty(t, h.Key())
			requireExpired(t, h.during(t.Context(), mustNotRun(t)))
		})
		t.Run("by the closing of the session in the work", func(t *testing.T) {
			t.Parallel()
			l := newLockTest(t)
			err := kind(l.session, l.name).during(t.Context(), func(ctx context.Context) error {
				require.NoError(t, l.session.Close())
				require.Equal(t, context.Canceled, cause(t, ctx))
				return nil
			})
			require.Equal(t, context.Canceled, err)
			l.waitKeys(t, 0)
		})
		t.Run("by a release in the work", func(t *testing.T) {
			t.Parallel()
			l := newLockTest(t)
			h := kind(l.session, l.name)
			err := h.during(t.Context(), func(ctx context.Context) error {
				require.NoError(t, h.giveBack(context.Background()))
				require.Equal(t, h.released, cause(t, ctx))
				return nil
			})
			require.Equal(t, h.released, err)
			l.waitKeys(t, 0)
		})
	})
}

func TestDoAndAPartition(t *testing.T) {
	eachKind(t, func(t *testing.T, kind func(*concurrency.Session, string) holder) {
		eachPartition(t, func(t *testing.T, i *partitionedCluster) {
			l := i.lockTest(t)
			h, rival := kind(l.session, l.name), kind(session(t, l.outside), l.name)
			var call *etcdtest.Call
			err := h.during(t.Context(), func(ctx context.Context) error {
				call = etcdtest.Go(func() error { return rival.take(t.Context()) })
				l.waitKeys(t, 2)
				i.part(t)
				require.ErrorIs(t, cause(t, ctx), concurrency.ErrSessionExpired)
				require.True(t, call.Running(), "a rival is in")
				return errWork
			})
			require.ErrorIs(t, err, errWork)
			require.ErrorIs(t, err, concurrency.ErrSessionExpired)
			require.NoError(t, call.Wait(t))
			require.NoError(t, rival.Ctx().Err())
		})
	})
}

func TestDoBadInput(t *testing.T) {
	eachKind(t, func(t *testing.T, kind func(*concurrency.Session, string) holder) {
		t.Run("held already", func(t *testing.T) {
			t.Parallel()
			_, h := taken(t, kind)
			require.Equal(t, concurrency.ErrHeld, h.during(t.Context(), mustNotRun(t)))
			require.NoError(t, h.Ctx().Err(), "it is held as before")
			require.NoError(t, h.giveBack(t.Context()))
			require.NoError(t, h.during(t.Context(), func(context.Context) error { return nil }))
		})
		t.Run("another is under way", func(t *testing.T) {
			t.Parallel()
			l := newLockTest(t)
			h, holder := kind(l.session, l.name), l.held(t)
			call := etcdtest.Go(func() error {
				return h.during(t.Context(), func(ctx context.Context) error {
					return h.during(ctx, mustNotRun(t))
				})
			})
			l.waitKeys(t, 2)
			require.Equal(t, concurrency.ErrHeld, h.during(t.Context(), mustNotRun(t)), "while it waits")
			require.NoError(t, holder.Unlock(t.Context()))
			require.Equal(t, concurrency.ErrHeld, call.Wait(t), "while it runs")
			require.NoError(t, h.during(t.Context(), func(context.Context) error { return nil }))
		})
		t.Run("panics if work is nil", func(t *testing.T) {
			t.Parallel()
			l := newLockTest(t)
			h := kind(l.session, l.name)
			requireOurPanic(t, func() { h.during(t.Context(), nil) })
			l.waitKeys(t, 0)
			require.NoError(t, h.during(t.Context(), func(context.Context) error { return nil }))
		})
		t.Run("a panic of the work's passes through after the release", func(t *testing.T) {
			t.Parallel()
			l := newLockTest(t)
			h := kind(l.session, l.name)
			func() {
				defer func() {
					require.Same(t, errWork, recover())
					require.Empty(t, etcdtest.Keys(t, l.outside, l.name+"/"))
				}()
				h.during(t.Context(), func(context.Context) error { panic(errWork) })
			}()
			require.NoError(t, h.during(t.Context(), func(context.Context) error { return nil }))
		})
		t.Run("and so does runtime.Goexit", func(t *testing.T) {
			t.Parallel()
			l := newLockTest(t)
			h := kind(l.session, l.name)
			call := etcdtest.Go(func() error {
				defer func() { assert.Empty(t, etcdtest.Keys(t, l.outside, l.name+"/")) }()
				return h.during(t.Context(), func(context.Context) error {
					runtime.Goexit()
					return nil
				})
			})
			require.Error(t, call.Wait(t), "it did not return")
			require.NoError(t, h.during(t.Context(), func(context.Context) error { return nil }))
		})
	})
}

func TestDoWithAnUnreachableServer(t *testing.T) {
	eachKind(t, func(t *testing.T, kind func(*concurrency.Session, string) holder) {
		for _, when := range []string{"while the work runs", "after it has returned"} {
			t.Run("returns within a second of the context's end, "+when, func(t *testing.T) {
				t.Parallel()
				p, l := remoteLockTest(t, server(t))
				h := kind(l.session, l.name)
				bound, cancel := context.WithCancel(t.Context())
				returned := make(chan struct{})
				call := etcdtest.Go(func() error {
					return h.during(bound, func(ctx context.Context) error {
						p.Stall()
						if when == "while the work runs" {
							cancel()
						}
						close(returned)
						return nil
					})
				})
				requireClosed(t, returned, "the work")
				cancel()
				require.Equal(t, context.Canceled, soon(t, call))
				l.waitKeys(t, 1)
				p.Resume()
				l.waitKeys(t, 0)
				require.NoError(t, l.session.Ctx().Err(), "the key is gone, not the lease")
				etcdtest.Eventually(t, func() bool { return h.Key() == "" }, "the release is answered")
				require.NoError(t, h.during(t.Context(), func(context.Context) error { return nil }))
			})
		}
		t.Run("repeats the release over faults that pass otherwise", func(t *testing.T) {
			t.Parallel()
			l := newLockTest(t)
			h := kind(l.session, l.name)
			require.NoError(t, h.during(t.Context(), func(ctx context.Context) error {
				l.faults.Refuse(fault.Txn, 2, codes.Unavailable, "etcdserver: leader changed")
				l.faults.LoseAnswer(fault.Txn, 3, nil)
				l.faults.Reset()
				return nil
			}))
			require.Equal(t, 4, l.faults.Count(fault.Txn))
			l.waitKeys(t, 0)
		})
	})
}

// The release of a Do whose context lives goes on for longer than a TTL: 14 repetitions
// pause for more than two seconds.
func TestDoReleasesForAsLongAsItsContextLives(t *testing.T) {
	t.Parallel()
	l := newLockTest(t, concurrency.WithTTL(2))
	require.NoError(t, l.mutex.Do(t.Context(), func(context.Context) error {
		l.faults.Refuse(fault.Txn, 14, codes.Unavailable, "etcdserver: no leader")
		return nil
	}))
	l.waitKeys(t, 0)
}

// A Do whose context has ended leaves its deletion to the clean-up. The call is lost, and the
// next Do deletes the ticket by itself: it and all that follow run.
func TestDoAfterAReleaseThatWasLost(t *testing.T) {
	eachKind(t, func(t *testing.T, kind func(*concurrency.Session, string) holder) {
		l := newLockTest(t)
		h := kind(l.session, l.name)
		ctx, cancel := context.WithCancel(t.Context())
		var deletions [2]*fault.Gate // of the release and of the clean-up: lost for as long as the test runs
		require.Equal(t, context.Canceled, h.during(ctx, func(context.Context) error {
			for i := range deletions {
				deletions[i] = l.faults.Hold(fault.Txn, i+1)
			}
			cancel()
			return nil
		}))
		requireClosed(t, deletions[1].Reached(), "the deletion")
		l.waitKeys(t, 1)
		for range 3 {
			require.NoError(t, h.during(t.Context(), func(ctx context.Context) error { return ctx.Err() }))
		}
		l.waitKeys(t, 0)
	})
}

func TestTokens(t *testing.T) {
	eachKind(t, func(t *testing.T, kind func(*concurrency.Session, string) holder) {
		l := newLockTest(t)
		owner, rival := kind(l.session, l.name), kind(session(t, l.outside), l.name)
		holds := func(h holder) bool {
			resp, err := l.outside.Txn(t.Context()).If(h.owns()).Commit()
			require.NoError(t, err)
			return resp.Succeeded
		}
		last := int64(0)
		for range 3 {
			for _, turn := range [][2]holder{{owner, rival}, {rival, owner}} {
				require.NoError(t, turn[0].take(t.Context()))
				require.Equal(t, etcdtest.Keys(t, l.outside, l.name+"/")[0].CreateRevision, turn[0].Rev())
				require.Greater(t, turn[0].Rev(), last, "it rises with every change of the owner")
				require.Zero(t, turn[1].Rev())
				require.True(t, holds(turn[0]))
				require.False(t, holds(turn[1]))
				last = turn[0].Rev()
				require.NoError(t, turn[0].giveBack(t.Context()))
			}
		}
		require.NoError(t, owner.take(t.Context()))
		l.delete(t, owner.Key())
		require.NoError(t, rival.take(t.Context()))
		require.False(t, holds(owner), "lost, and not known yet")
		require.Less(t, owner.Rev(), rival.Rev())
	})
}

func TestWithGuardOfAFormerOwner(t *testing.T) {
	eachKind(t, func(t *testing.T, kind func(*concurrency.Session, string) holder) {
		t.Run("can't commit", func(t *testing.T) {
			t.Parallel()
			l := newLockTest(t)
			h, rival := kind(l.session, l.name), kind(session(t, l.outside), l.name)
			key := l.name + "-data"
			write := func(h holder, value string) error {
				_, err := concurrency.NewSTM(l.client, func(stm concurrency.STM) error {
					stm.Put(key, value)
					return nil
				}, concurrency.WithGuard(h.owns()))
				return err
			}
			require.Equal(t, concurrency.ErrGuardFailed, write(h, "nobody"))
			require.NoError(t, h.take(t.Context()))
			require.NoError(t, write(h, "first"))
			stale := h.owns()
			l.delete(t, h.Key())
			require.Equal(t, concurrency.ErrGuardFailed, write(h, "nobody's"))
			require.NoError(t, rival.take(t.Context()))
			require.Equal(t, concurrency.ErrGuardFailed, write(h, "late"))
			require.NoError(t, write(rival, "second"))
			require.NoError(t, rival.giveBack(t.Context()))
			require.NoError(t, h.take(t.Context()))
			_, err := concurrency.NewSTM(l.client, func(stm concurrency.STM) error {
				stm.Put(key, "of another ticket of the same key")
				return nil
			}, concurrency.WithGuard(stale))
			require.Equal(t, concurrency.ErrGuardFailed, err)
			require.NoError(t, write(h, "third"))
			require.Equal(t, "third", string(etcdtest.Keys(t, l.outside, key)[0].Value))
		})
		t.Run("nor between those of the others", func(t *testing.T) {
			t.Parallel()
			former(t, kind)
		})
	})
}

// former lets owners write their tokens, each for longer than it owns: the owner's key
// is deleted from outside after some writes. No token that was committed
// is smaller than one before.
func former(t *testing.T, kind func(*concurrency.Session, string) holder) {
	own := etcdtest.New(t) // of which nothing is compacted
	name, c := prefix(t), own.Client(t)
	key := name + "-token"
	start, err := c.Put(t.Context(), key, "0")
	require.NoError(t, err)
	var refused atomic.Int64
	var wg sync.WaitGroup
	for range 3 {
		h := kind(session(t, own.Client(t)), name)
		wg.Go(func() {
			for range 5 {
				if !assert.NoError(t, h.take(t.Context())) {
					return
				}
				for n := range 6 {
					if n == 3 {
						_, err := c.Delete(t.Context(), h.Key())
						assert.NoError(t, err)
					}
					_, err := concurrency.NewSTM(c, func(stm concurrency.STM) error {
						stm.Put(key, strconv.FormatInt(h.Rev(), 10))
						return nil
					}, concurrency.WithGuard(h.owns()))
					if n < 3 {
						assert.NoError(t, err)
					} else if assert.Equal(t, concurrency.ErrGuardFailed, err) {
						refused.Add(1)
					}
				}
			}
		})
	}
	wg.Wait()
	require.Equal(t, int64(3*5*3), refused.Load())
	end, err := c.Put(t.Context(), key, strconv.FormatInt(1<<62, 10))
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	last, writes := int64(0), 0
	for resp := range c.Watch(ctx, key, clientv3.WithRev(start.Header.Revision)) {
		require.NoError(t, resp.Err())
		for _, ev := range resp.Events {
			token, err := strconv.ParseInt(string(ev.Kv.Value), 10, 64)
			require.NoError(t, err)
			require.GreaterOrEqual(t, token, last)
			last = token
			writes++
		}
		if resp.Header.Revision >= end.Header.Revision && last == 1<<62 {
			break
		}
	}
	require.Equal(t, 3*5*3+2, writes)
}

// The child process of TestLossByPause: its task, from the environment, and its report.
const childEnv = "LOSS_CHILD"

type childTask struct {
	Kind, Name, Key string
	Endpoints       []string
}

type childReport struct {
	Rev    int64
	Cause  string // of the end of Ctx; "" while it lives
	Commit string // the error of a guarded transaction
}

var kinds = map[string]func(*concurrency.Session, string) holder{"lock": lockOf, "leadership": leadershipOf}

// guardedPut writes a key while the guard holds.
func guardedPut(ctx context.Context, c *clientv3.Client, key, value string, guard clientv3.Cmp) error {
	_, err := concurrency.NewSTM(c, func(stm concurrency.STM) error {
		stm.Put(key, value)
		return nil
	}, concurrency.WithGuard(guard), concurrency.WithAbortContext(ctx))
	return err
}

// A process is stopped past the TTL of what it holds, as a hypervisor, a debugger or a
// laptop's lid may do it. The process can't notice that in time. So the
// write that it was about to make must fail.
func TestLossByPause(t *testing.T) {
	t.Parallel()
	for name, kind := range kinds {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := client(t)
			task := childTask{Kind: name, Name: prefix(t), Endpoints: server(t).Endpoints()}
			task.Key = task.Name + "-data"
			rival := kind(session(t, c), task.Name)
			p := startChild(t, task)
			first := p.report(t)
			call := etcdtest.Go(func() error { return rival.take(t.Context()) })
			etcdtest.WaitKeys(t, c, task.Name+"/", 2)
			require.NoError(t, etcdtest.Suspend(p.cmd.Process))
			require.NoError(t, call.Wait(t), "its lease expires")
			require.Greater(t, rival.Rev(), first.Rev)
			require.NoError(t, guardedPut(t.Context(), c, task.Key, "the rival's", rival.owns()))
			require.NoError(t, etcdtest.Resume(p.cmd.Process))
			p.goOn(t)
			then := p.report(t)
			require.Equal(t, concurrency.ErrDeadline.Error(), then.Cause)
			require.Equal(t, concurrency.ErrGuardFailed.Error(), then.Commit)
			require.Equal(t, "the rival's", string(etcdtest.Keys(t, c, task.Key)[0].Value))
			require.NoError(t, p.cmd.Wait())
			require.NoError(t, rival.Ctx().Err(), "the child has closed its session")
		})
	}
}

// TestPausedChild is what the child runs; it does nothing in any other process.
func TestPausedChild(t *testing.T) {
	env, told := os.LookupEnv(childEnv)
	if !told {
		return
	}
	var task childTask
	require.NoError(t, json.Unmarshal([]byte(env), &task))
	out := json.NewEncoder(os.Stdout)
	c := etcdtest.Dial(t, task.Endpoints...)
	h := kinds[task.Kind](session(t, c, concurrency.WithTTL(2)), task.Name)
	require.NoError(t, h.take(t.Context()))
	ctx, guard := h.Ctx(), h.owns()
	require.NoError(t, guardedPut(t.Context(), c, task.Key, "the child's", guard))
	require.NoError(t, out.Encode(childReport{Rev: h.Rev()}))

	_, err := os.Stdin.Read(make([]byte, 1)) // here it is stopped
	require.NoError(t, err)
	// A step of its work, then the look: a timer that is due has run when an answer has
	// come. The instruction after the pause could come before any timer.
	_, err = c.Get(t.Context(), task.Key)
	require.NoError(t, err)
	report := childReport{Rev: h.Rev()}
	if ctx.Err() != nil {
		report.Cause = context.Cause(ctx).Error()
	}
	if err := guardedPut(t.Context(), c, task.Key, "late", guard); err != nil {
		report.Commit = err.Error()
	}
	require.NoError(t, out.Encode(report))
}

// paused is the child as its parent sees it.
type paused struct {
	cmd  *exec.Cmd
	in   io.Writer
	out  io.Reader
	json *json.Decoder
}

func startChild(tb testing.TB, task childTask) *paused {
	tb.Helper()
	env, err := json.Marshal(task)
	require.NoError(tb, err)
	self, err := os.Executable()
	require.NoError(tb, err)
	cmd := exec.CommandContext(tb.Context(), self, "-test.run=^TestPausedChild$", "-test.timeout=60s")
	etcdtest.DieWithParent(cmd)
	cmd.Env = append(os.Environ(), childEnv+"="+string(env))
	cmd.Stderr = os.Stderr
	in, err := cmd.StdinPipe()
	require.NoError(tb, err)
	out, err := cmd.StdoutPipe()
	require.NoError(tb, err)
	require.NoError(tb, cmd.Start())
	tb.Cleanup(func() { _ = cmd.Wait() }) // the end of the context has killed it, stopped or not
	return &paused{cmd, in, out, json.NewDecoder(out)}
}

// goOn lets a child that runs again go on.
func (p *paused) goOn(tb testing.TB) {
	tb.Helper()
	_, err := io.WriteString(p.in, "\n")
	require.NoError(tb, err)
}

// report is the next that the child says.
func (p *paused) report(tb testing.TB) (r childReport) {
	tb.Helper()
	if err := p.json.Decode(&r); err != nil {
		rest, _ := io.ReadAll(io.MultiReader(p.json.Buffered(), p.out))
		require.FailNow(tb, "the child did not report: "+strconv.Quote(string(rest)), "%v", err)
	}
	return r
}
