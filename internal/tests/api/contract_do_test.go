package api_test

import (
	"context"
	"runtime"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
)

func TestDo_HoldsDuringWork(t *testing.T) {
	t.Parallel()
	eachLock(t, handleKinds, func(t *testing.T, l *lockTest, h holder) {
		type key struct{}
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
		requireNoKey(t, h)
		require.Error(t, h.Ctx().Err())
	})
}

func TestDo_SharersOverlap(t *testing.T) {
	t.Parallel()
	kinds := []lockKind{{name: "Readers", handle: readerOf}, {name: "Permits", handle: permitOf(2)}}
	eachLock(t, kinds, func(t *testing.T, l *lockTest, h holder) {
		other := l.kind.handle(session(t, l.outside), l.name)
		require.NoError(t, etcdtest.Go(func() error {
			return h.during(t.Context(), func(ctx context.Context) error {
				return other.during(ctx, func(context.Context) error { return nil })
			})
		}).Wait(t))
		l.waitKeys(t, 0)
	})
}

func TestDo_CancelsWorkBeforeDeletion(t *testing.T) {
	t.Parallel()
	eachLock(t, allKinds, func(t *testing.T, l *lockTest, h holder) {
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

func TestDo_HoldsUntilCanceledWorkReturns(t *testing.T) {
	t.Parallel()
	eachLock(t, allKinds, func(t *testing.T, l *lockTest, h holder) {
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
		rival := l.opponent(t)
		next := etcdtest.Go(func() error { return rival.take(t.Context()) })
		l.waitKeys(t, 2)
		cancel()
		requireClosed(t, stopping, "the context of the work")
		etcdtest.RequireBlocked(t, next)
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
	{"Work", func(t *testing.T, l *lockTest, h holder) func(context.Context) error {
		return func(context.Context) error { return errWork }
	}, errWork, nil},
	{"Loss", func(t *testing.T, l *lockTest, h holder) func(context.Context) error {
		return func(ctx context.Context) error { loseOwnership(t, l, h, ctx); return nil }
	}, concurrency.ErrKeyDeleted, nil},
	{"WorkReturnsCause", func(t *testing.T, l *lockTest, h holder) func(context.Context) error {
		return func(ctx context.Context) error { loseOwnership(t, l, h, ctx); return context.Cause(ctx) }
	}, concurrency.ErrKeyDeleted, nil},
	{"WorkReturnsErrSessionExpired", func(t *testing.T, l *lockTest, h holder) func(context.Context) error {
		return func(ctx context.Context) error { loseOwnership(t, l, h, ctx); return concurrency.ErrSessionExpired }
	}, concurrency.ErrKeyDeleted, nil},
	{"the release's, as it is", func(t *testing.T, l *lockTest, h holder) func(context.Context) error {
		return func(context.Context) error { l.deny(fault.Txn); return nil }
	}, rpctypes.ErrPermissionDenied, nil},
	{"Work+Loss", func(t *testing.T, l *lockTest, h holder) func(context.Context) error {
		return func(ctx context.Context) error { loseOwnership(t, l, h, ctx); return errWork }
	}, nil, []error{errWork, concurrency.ErrSessionExpired}},
	{"Canceled+Loss", func(t *testing.T, l *lockTest, h holder) func(context.Context) error {
		return func(ctx context.Context) error { loseOwnership(t, l, h, ctx); return ctx.Err() }
	}, nil, []error{context.Canceled, concurrency.ErrSessionExpired}},
	{"Work+Release", func(t *testing.T, l *lockTest, h holder) func(context.Context) error {
		return func(ctx context.Context) error { l.deny(fault.Txn); return errWork }
	}, nil, []error{errWork, rpctypes.ErrPermissionDenied}},
	{"Work+Loss+Release", func(t *testing.T, l *lockTest, h holder) func(context.Context) error {
		return func(ctx context.Context) error { loseOwnership(t, l, h, ctx); l.deny(fault.Txn); return errWork }
	}, nil, []error{errWork, concurrency.ErrSessionExpired, rpctypes.ErrPermissionDenied}},
}

// loseOwnership loses what h owns, and waits for the end of the work's context.
func loseOwnership(t *testing.T, l *lockTest, h holder, ctx context.Context) {
	l.delete(t, h.Key())
	require.ErrorIs(t, cause(t, ctx), concurrency.ErrSessionExpired)
}

func TestDo_Errors(t *testing.T) {
	t.Parallel()
	for _, o := range doOutcomes {
		t.Run(o.how, func(t *testing.T) {
			eachLock(t, upstreamKinds, func(t *testing.T, l *lockTest, h holder) {
				err := h.during(t.Context(), o.work(t, l, h))
				require.NotContains(t, err.Error(), "\n")
				if o.single != nil {
					require.Equal(t, o.single, err)
				}
				for _, one := range o.all {
					require.ErrorIs(t, err, one)
				}
			})
		})
	}
}

func TestDo_AfterFailedRelease(t *testing.T) {
	t.Parallel()
	eachLock(t, reentrantKinds, func(t *testing.T, l *lockTest, h holder) {
		require.Equal(t, rpctypes.ErrPermissionDenied, h.during(t.Context(), func(context.Context) error {
			l.deny(fault.Txn)
			l.faults.Hold(fault.Txn, 2) // the cleanup
			return nil
		}))
		l.waitKeys(t, 1)
		require.NoError(t, h.giveBack(t.Context()))
		l.waitKeys(t, 0)
		require.NoError(t, h.during(t.Context(), func(context.Context) error { return nil }))
	})
}

// An acquisition that failed runs no work.
func TestDo_AcquisitionFails(t *testing.T) {
	t.Parallel()
	eachLock(t, handleKinds, func(t *testing.T, l *lockTest, h holder) {
		require.Equal(t, context.Canceled, h.during(cancelled(), mustNotRun(t)))
		l.deny(fault.Txn)
		require.Equal(t, rpctypes.ErrPermissionDenied, h.during(t.Context(), mustNotRun(t)))
		l.waitKeys(t, 0)
		revoke(t, l.outside, l.session)
		requireExpired(t, h.during(t.Context(), mustNotRun(t)))
	})
}

func TestDo_WaitTimesOut(t *testing.T) {
	t.Parallel()
	eachLock(t, allKinds, func(t *testing.T, l *lockTest, h holder) {
		l.held(t)
		bound, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		defer cancel()
		l.requireError(t, context.DeadlineExceeded, h.during(bound, mustNotRun(t)))
		l.waitKeys(t, 1)
	})
}

func TestDo_Loss(t *testing.T) {
	t.Parallel()
	t.Run("that only the release shows", func(t *testing.T) {
		eachLock(t, handleKinds, func(t *testing.T, l *lockTest, h holder) {
			l.faults.Hold(fault.Watch, 1)
			l.faults.Hold(fault.Watch, 2)
			require.Equal(t, concurrency.ErrKeyDeleted, h.during(t.Context(), func(ctx context.Context) error {
				l.delete(t, h.Key())
				return nil
			}))
		})
	})
	t.Run("leaves the rival's key alone", func(t *testing.T) {
		eachLock(t, handleKinds, func(t *testing.T, l *lockTest, h holder) {
			rival := lockOf(session(t, l.outside), l.name)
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
	})
	t.Run("by the deadline of an unreachable server", func(t *testing.T) {
		eachLock(t, handleKinds, func(t *testing.T, l *lockTest, h holder) {
			err := h.during(t.Context(), func(ctx context.Context) error {
				l.network.Stall(2 * l.session.TTL())
				time.Sleep(l.session.TTL())
				require.ErrorIs(t, cause(t, ctx), concurrency.ErrSessionExpired)
				return nil
			})
			require.Equal(t, concurrency.ErrDeadline, err)
			requireNoKey(t, h)
			requireExpired(t, h.during(t.Context(), mustNotRun(t)))
		})
	})
	t.Run("by the closing of the session in the work", func(t *testing.T) {
		eachLock(t, handleKinds, func(t *testing.T, l *lockTest, h holder) {
			err := h.during(t.Context(), func(ctx context.Context) error {
				require.NoError(t, l.session.Close())
				require.Equal(t, context.Canceled, cause(t, ctx))
				return nil
			})
			require.Equal(t, context.Canceled, err)
			l.waitKeys(t, 0)
		})
	})
	t.Run("by a release in the work", func(t *testing.T) {
		eachLock(t, handleKinds, func(t *testing.T, l *lockTest, h holder) {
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

func TestDo_Misuse(t *testing.T) {
	t.Parallel()
	t.Run("held already", func(t *testing.T) {
		eachLock(t, reentrantKinds, func(t *testing.T, l *lockTest, h holder) {
			require.NoError(t, h.take(t.Context()))
			require.Equal(t, concurrency.ErrHeld, h.during(t.Context(), mustNotRun(t)))
			require.NoError(t, h.Ctx().Err(), "it is held as before")
			require.NoError(t, h.giveBack(t.Context()))
			require.NoError(t, h.during(t.Context(), func(context.Context) error { return nil }))
		})
	})
	t.Run("another is in flight", func(t *testing.T) {
		eachLock(t, reentrantKinds, func(t *testing.T, l *lockTest, h holder) {
			holder := l.held(t)
			call := etcdtest.Go(func() error {
				return h.during(t.Context(), func(ctx context.Context) error {
					return h.during(ctx, mustNotRun(t))
				})
			})
			l.waitKeys(t, 2)
			second := etcdtest.Go(func() error { return h.during(t.Context(), mustNotRun(t)) })
			require.Equal(t, concurrency.ErrHeld, promptly(t, second), "while it waits")
			require.NoError(t, holder.Unlock(t.Context()))
			require.Equal(t, concurrency.ErrHeld, call.Wait(t), "while it runs")
			require.NoError(t, h.during(t.Context(), func(context.Context) error { return nil }))
		})
	})
	t.Run("a panic of the work's passes through after the release", func(t *testing.T) {
		eachLock(t, reentrantKinds, func(t *testing.T, l *lockTest, h holder) {
			func() {
				defer func() {
					require.Same(t, errWork, recover())
					require.Empty(t, etcdtest.Keys(t, l.outside, l.name+"/"))
				}()
				h.during(t.Context(), func(context.Context) error { panic(errWork) })
			}()
			require.NoError(t, h.during(t.Context(), func(context.Context) error { return nil }))
		})
	})
	t.Run("and so does runtime.Goexit", func(t *testing.T) {
		eachLock(t, reentrantKinds, func(t *testing.T, l *lockTest, h holder) {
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

func TestDo_UnresponsiveServer(t *testing.T) {
	t.Parallel()
	for _, when := range []string{"while the work runs", "after it has returned"} {
		t.Run("returns within a second of the context's end, "+when, func(t *testing.T) {
			eachLock(t, handleKinds, func(t *testing.T, l *lockTest, h holder) {
				bound, cancel := context.WithCancel(t.Context())
				returned := make(chan struct{})
				call := etcdtest.Go(func() error {
					return h.during(bound, func(ctx context.Context) error {
						l.network.Stall(stallTime)
						if when == "while the work runs" {
							cancel()
						}
						close(returned)
						return nil
					})
				})
				requireClosed(t, returned, "the work")
				cancel()
				requireNotReleased(t, context.Canceled, promptly(t, call))
				l.waitKeys(t, 1)
				l.waitCleanedUp(t)
				etcdtest.Eventually(t, func() bool { return h.Key() == "" || h.Key() == unheldKey }, "the release is answered")
				require.NoError(t, h.during(t.Context(), func(context.Context) error { return nil }))
			})
		})
	}
	t.Run("retries the release after transient errors", func(t *testing.T) {
		eachLock(t, handleKinds, func(t *testing.T, l *lockTest, h holder) {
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

func TestDo_ReleaseOutlastsTTL(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		require.NoError(t, l.mutex.Do(t.Context(), func(context.Context) error {
			l.faults.Refuse(fault.Txn, 1e6, codes.Unavailable, "etcdserver: no leader")
			time.AfterFunc(2*l.session.TTL(), l.faults.Clear)
			return nil
		}))
		require.Empty(t, l.sessionKeys(t))
	})
}

// A Do whose context has ended leaves its deletion to the cleanup. The call is lost, and the
// next Do deletes the ticket by itself: it and all that follow run.
func TestDo_AfterLostRelease(t *testing.T) {
	t.Parallel()
	eachLock(t, upstreamKinds, func(t *testing.T, l *lockTest, h holder) {
		ctx, cancel := context.WithCancel(t.Context())
		var deletions [2]*fault.Gate // of the release and of the cleanup: lost for as long as the test runs
		requireNotReleased(t, context.Canceled, h.during(ctx, func(context.Context) error {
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

// requireNotReleased requires the error of a Do whose work is done and whose release is late.
func requireNotReleased(t *testing.T, reason, err error) {
	t.Helper()
	require.ErrorIs(t, err, concurrency.ErrNotReleased)
	require.ErrorIs(t, err, reason)
}

// ErrNotReleased says that the work has succeeded under the lock.
func TestDo_UnconfirmedReleaseHidesNoFailure(t *testing.T) {
	t.Parallel()
	for name, work := range map[string]func(*testing.T, *lockTest, holder) error{
		"the work fails": func(*testing.T, *lockTest, holder) error { return errWork },
		"the lock is lost": func(t *testing.T, l *lockTest, h holder) error {
			l.delete(t, h.Key())
			etcdtest.Settle()
			return nil
		},
	} {
		t.Run(name, func(t *testing.T) {
			eachLock(t, handleKinds, func(t *testing.T, l *lockTest, h holder) {
				ctx, cancel := context.WithCancel(t.Context())
				err := h.during(ctx, func(context.Context) error {
					defer cancel()
					defer l.faults.Hold(fault.Txn, 1)
					return work(t, l, h)
				})
				require.Error(t, err)
				require.NotErrorIs(t, err, concurrency.ErrNotReleased)
			})
		})
	}
}

// A bare context.Canceled would say that the work may not have run.
func TestDo_ClientIsClosedDuringTheRelease(t *testing.T) {
	t.Parallel()
	eachLock(t, handleKinds, func(t *testing.T, l *lockTest, h holder) {
		l.faults.Hold(fault.Txn, 2)
		do := startBlocked(t, t.Context(), func(ctx context.Context) error {
			return h.during(ctx, func(context.Context) error { return nil })
		})
		l.client.Close()
		requireNotReleased(t, context.Canceled, do.Wait(t))
	})
}
