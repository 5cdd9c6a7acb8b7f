package api_test

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/clientkind"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
)

func TestCtx_NotHeld(t *testing.T) {
	t.Parallel()
	eachLock(t, handleKinds, func(t *testing.T, l *lockTest, h holder) {
		has := func(when string) {
			require.Error(t, h.Ctx().Err(), when)
			require.Equal(t, h.released, context.Cause(h.Ctx()), when)
			requireNoKey(t, h, when)
			requireNoRev(t, h)
			require.False(t, l.isTrue(t, h.owns()), when)
		}
		has("before the first time")
		require.NoError(t, h.take(t.Context()))
		require.NoError(t, h.Ctx().Err())
		require.NoError(t, h.giveBack(t.Context()))
		has("after it was given back")
		rival := l.opponent(t)
		require.NoError(t, rival.take(t.Context()))
		call := etcdtest.Go(func() error { return h.take(t.Context()) })
		l.waitKeys(t, 2)
		has("while it waits")
		require.NoError(t, rival.giveBack(t.Context()))
		require.NoError(t, call.Wait(t))
		require.NoError(t, h.Ctx().Err())
	})
}

func TestCtx_Lifetime(t *testing.T) {
	t.Parallel()
	t.Run("while it is owned, one for all who ask", func(t *testing.T) {
		eachLock(t, reentrantKinds, func(t *testing.T, l *lockTest, h holder) {
			require.NoError(t, h.take(t.Context()))
			ctx := h.Ctx()
			require.NoError(t, ctx.Err())
			var wg sync.WaitGroup
			for range 8 {
				wg.Go(func() { assert.Same(t, ctx, h.Ctx()) })
			}
			wg.Wait()
			l.takeAgain(t, h.take)
			require.Same(t, ctx, h.Ctx())
			l.watched(t, 1)
			require.NoError(t, ctx.Err())
		})
	})
	t.Run("who takes it again has a new one", func(t *testing.T) {
		eachLock(t, reentrantKinds, func(t *testing.T, l *lockTest, h holder) {
			require.NoError(t, h.take(t.Context()))
			first := h.Ctx()
			require.NoError(t, h.giveBack(t.Context()))
			require.NoError(t, h.take(t.Context()))
			second := h.Ctx()
			require.NotSame(t, first, second)
			require.Error(t, first.Err())
			require.NoError(t, second.Err())
		})
	})
	t.Run("the watch ends with it", func(t *testing.T) {
		eachLock(t, reentrantKinds, func(t *testing.T, l *lockTest, h holder) {
			spy := &watchSpy{Watcher: l.client.Watcher}
			l.client.Watcher = spy
			require.NoError(t, h.take(t.Context()))
			h.Ctx()
			etcdtest.Eventually(t, func() bool { return len(spy.all()) > 0 }, "a watch")
			require.NoError(t, spy.all()[0].Err())
			require.NoError(t, h.giveBack(t.Context()))
			requireClosed(t, spy.all()[0].Done(), "the end of the watch")
		})
	})
}

func TestCtx_Causes(t *testing.T) {
	t.Parallel()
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
		{"when the lease is revoked, long before the next renewal", func(t *testing.T, l *lockTest, h holder) {
			revoke(t, l.outside, l.session)
		}, concurrency.ErrSessionExpired},
		{"when the session is closed", func(t *testing.T, l *lockTest, h holder) {
			require.NoError(t, l.session.Close())
		}, context.Canceled},
		{"when the session is orphaned", func(t *testing.T, l *lockTest, h holder) {
			l.session.Orphan()
		}, context.Canceled},
		{"when the client is closed", func(t *testing.T, l *lockTest, h holder) {
			l.client.Close()
		}, concurrency.ErrClientClosed},
	}
	for _, loss := range losses {
		t.Run(loss.how, func(t *testing.T) {
			eachLock(t, allKinds, func(t *testing.T, l *lockTest, h holder) {
				require.NoError(t, h.take(t.Context()))
				ctx := h.Ctx()
				loss.lose(t, l, h)
				want := loss.cause
				if want == nil {
					want = h.released
				}
				switch got := cause(t, ctx); {
				case want == concurrency.ErrSessionExpired:
					require.ErrorIs(t, got, want, "the watch reports the key, or a renewal the lease")
				case want == concurrency.ErrClientClosed && l.ofLocks():
					require.Contains(t, []error{want, concurrency.ErrClosed}, got, "Locks closes with its client")
				default:
					require.Equal(t, want, got)
				}
			})
		})
	}
}

func TestCtx_DeletionBeforeWatch(t *testing.T) {
	t.Parallel()
	eachLock(t, upstreamKinds, func(t *testing.T, l *lockTest, h holder) {
		require.NoError(t, h.take(t.Context()))
		held := l.faults.Hold(fault.Watch, 1)
		ctx := h.Ctx()
		requireClosed(t, held.Reached(), "the watch is about to begin")
		l.delete(t, h.Key())
		require.NoError(t, ctx.Err())
		held.Open()
		require.ErrorIs(t, cause(t, ctx), concurrency.ErrSessionExpired)
	})
}

func TestCtx_BrokenWatches(t *testing.T) {
	t.Parallel()
	eachLock(t, upstreamKinds, func(t *testing.T, l *lockTest, h holder) {
		require.NoError(t, h.take(t.Context()))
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
func TestCtx_KeyPutAgain(t *testing.T) {
	t.Parallel()
	eachLock(t, upstreamKinds, func(t *testing.T, l *lockTest, h holder) {
		require.NoError(t, h.take(t.Context()))
		broken := l.faults.BreakWatch(1, nil)
		held := l.faults.Hold(fault.Watch, 2)
		ctx := h.Ctx()
		requireClosed(t, broken.Reached(), "the watch")
		etcdtest.Settle() // a watch that breaks before its first response counts as refused, which leads to another kind of read
		look := l.faults.Hold(fault.Txn, 1)
		broken.Open()
		broke := time.Now()
		requireClosed(t, look.Reached(), "it looks again")
		require.Less(t, time.Since(broke), time.Second, "it looks because of the break, and not in the periodic audit")
		l.delete(t, h.Key())
		_, err := l.outside.Put(t.Context(), h.Key(), "", clientv3.WithLease(l.session.Lease()))
		require.NoError(t, err)
		look.Open()
		require.ErrorIs(t, cause(t, ctx), concurrency.ErrSessionExpired)
		held.Open()
	})
}

func TestCtx_FailedRead(t *testing.T) {
	t.Parallel()
	eachLock(t, upstreamKinds, func(t *testing.T, l *lockTest, h holder) {
		require.NoError(t, h.take(t.Context()))
		l.faults.Reset()
		l.faults.BrokenWatch(1, rpctypes.ErrCompacted) // so that the key has to be read
		l.faults.Refuse(fault.Get, 2, codes.Unavailable, "away")
		l.faults.Refuse(fault.Txn, 2, codes.Unavailable, "away")
		ctx := h.Ctx()
		etcdtest.Eventually(t, func() bool { return l.faults.KV() > 2 }, "the read is retried")
		etcdtest.Settle()
		require.NoError(t, ctx.Err())
		l.delete(t, h.Key())
		require.Equal(t, concurrency.ErrKeyDeleted, cause(t, ctx))
	})
}

func TestCtx_CompactionWhileDisconnected(t *testing.T) {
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

func TestCtx_CompactionBeforeWatch(t *testing.T) {
	eachKind(t, func(t *testing.T, kind func(*concurrency.Session, string) holder) {
		own := etcdtest.New(t) // compaction is everybody's
		for _, deleted := range []bool{false, true} {
			l := lockTestOn(t, own)
			h := kind(l.session, l.name)
			require.NoError(t, h.take(t.Context()))
			if deleted {
				l.faults.Before(fault.Watch, 1, func() { l.delete(t, h.Key()) })
			}
			l.faults.Before(fault.Watch, 1, func() { compacted(t, l.outside, l.name+"-noise", 2) })
			begun := watchBegins(l.faults, 1)
			ctx := h.Ctx()
			requireClosed(t, begun, "the watch")
			if !deleted {
				require.NoError(t, ctx.Err())
				l.delete(t, h.Key())
			}
			require.ErrorIs(t, cause(t, ctx), concurrency.ErrSessionExpired)
			require.NoError(t, l.session.Ctx().Err())
		}
	})
}

// Others may ask for them on the same client.
func TestCtx_ProgressNotifications(t *testing.T) {
	t.Parallel()
	eachLock(t, allKinds, func(t *testing.T, l *lockTest, h holder) {
		require.NoError(t, h.take(t.Context()))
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

func TestCtx_CanceledBeforeDeletion(t *testing.T) {
	t.Parallel()
	eachLock(t, allKinds, func(t *testing.T, l *lockTest, h holder) {
		require.NoError(t, h.take(t.Context()))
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

func TestCtx_FirstUsedDuringRelease(t *testing.T) {
	t.Parallel()
	eachLock(t, allKinds, func(t *testing.T, l *lockTest, h holder) {
		require.NoError(t, h.take(t.Context()))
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

func TestCtx_CanceledRelease(t *testing.T) {
	t.Parallel()
	eachLock(t, handleKinds, func(t *testing.T, l *lockTest, h holder) {
		require.NoError(t, h.take(t.Context()))
		ctx := h.Ctx()
		require.Equal(t, context.Canceled, h.giveBack(cancelled()))
		require.Equal(t, h.released, cause(t, ctx))
		require.NoError(t, h.take(t.Context()))
		require.NoError(t, h.Ctx().Err(), "it is held")
		require.NoError(t, h.giveBack(t.Context()))
	})
}

// What a call proves about the key ends the context, if the watch has not yet.
func TestCtx_LossSeenInResponse(t *testing.T) {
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

func TestCtx_PermissionDenied(t *testing.T) {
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
		for _, read := range []fault.Kind{fault.Get, fault.Txn} { // that of a call that may not share is repeated as the client
			l.faults.Refuse(read, clientkind.Pick(1, 2), codes.PermissionDenied, "etcdserver: permission denied")
		}
		watch.Open()
		require.Equal(t, rpctypes.ErrPermissionDenied, cause(t, ctx))
	})
}

// What a handle says of itself once its ownership is over and this process knows it.
func TestHandle_ReportsLoss(t *testing.T) {
	t.Parallel()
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
			twin := l.kind.handle(l.session, l.name)
			require.NoError(t, twin.take(t.Context()))
			require.NotEmpty(t, twin.Key())
			require.NoError(t, twin.giveBack(t.Context()))
		},
	} {
		t.Run(how, func(t *testing.T) {
			eachLock(t, upstreamKinds, func(t *testing.T, l *lockTest, h holder) {
				require.NoError(t, h.take(t.Context()))
				guard := h.owns()
				lose(t, l, h)
				if l.kind.wrapped {
					etcdtest.Settle() // the later ticket may be another tenant's, so only a read shows the loss
				}
				requireNoRev(t, h)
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
		})
	}
	t.Run("the lease was revoked", func(t *testing.T) {
		eachLock(t, upstreamKinds, func(t *testing.T, l *lockTest, h holder) {
			require.NoError(t, h.take(t.Context()))
			revoke(t, l.outside, l.session)
			requireClosed(t, l.session.Done(), "the session")
			requireNoRev(t, h)
			requireExpired(t, h.during(t.Context(), mustNotRun(t)))
			require.NoError(t, h.giveBack(t.Context()))
		})
	})
}

func TestHandle_StaysLostAfterClientClose(t *testing.T) {
	t.Parallel()
	l := newLockTest(t)
	e := concurrency.NewElection(l.session, l.name+"-election")
	require.NoError(t, l.mutex.Lock(t.Context()))
	require.NoError(t, e.Campaign(t.Context(), "value"))
	require.NoError(t, l.session.Close())
	for _, end := range []func() error{func() error { return nil }, l.client.Close} {
		require.NoError(t, end())
		require.EqualValues(t, unheldRev, l.mutex.Rev())
		require.Equal(t, concurrency.ErrElectionNotLeader, e.Proclaim(t.Context(), "value"))
	}
	require.Equal(t, context.Canceled, l.mutex.Do(t.Context(), mustNotRun(t)))
}

// requireNoRev checks a handle that owns nothing. An Election keeps the revision of its last term.
func requireNoRev(t *testing.T, h holder) {
	t.Helper()
	if _, election := h.accessors.(*concurrency.Election); !election {
		require.EqualValues(t, unheldRev, h.Rev())
	} else {
		guard := h.owns()
		require.Zero(t, guard.GetCompare().GetCreateRevision())
	}
}
