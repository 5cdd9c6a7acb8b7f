package concurrency_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	upstream "go.etcd.io/etcd/client/v3/concurrency"
	"go.etcd.io/etcd/client/v3/namespace"
	"go.etcd.io/etcd/server/v3/embed"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
)

func TestNewSTMRunsOnTheCallersGoroutine(t *testing.T) {
	t.Parallel()
	goroutine := func() string {
		buf := make([]byte, 64)
		id, _, _ := strings.Cut(string(buf[:runtime.Stack(buf, false)]), " [")
		return id
	}
	s, caller := newSTMFixture(t, server(t)), goroutine()
	s.run(t, func(concurrency.STM, int) { require.Equal(t, caller, goroutine()) })
}

// The figures are exact, on a server on which nothing else happens.
func TestSTMCosts(t *testing.T) {
	t.Parallel()
	s := newSTMFixture(t, etcdtest.New(t))
	s.put(t, "a", "1", "b", "2")
	costs := func(what string, level concurrency.Isolation, calls int, entries uint64, apply func(stm concurrency.STM)) {
		t.Helper()
		before := s.cluster.CommittedIndex()
		s.faults.Reset()
		s.run(t, func(stm concurrency.STM, _ int) { apply(stm) }, concurrency.WithIsolation(level))
		require.Equal(t, calls, s.faults.KV(), "%s at level %d made %v", what, level, s.faults)
		require.Equal(t, entries, s.cluster.CommittedIndex()-before, "entries of %s at level %d", what, level)
	}
	for _, l := range levels {
		reads := 1
		if l.checkReads && !l.snapshot {
			reads = 2 // the commit asks whether the values still hold
		}
		costs("one Get", l.level, reads, 0, func(stm concurrency.STM) { stm.Get(s.key("a")) })
		costs("one Rev", l.level, reads, 0, func(stm concurrency.STM) { stm.Rev(s.key("a")) })
		costs("the same, again and again", l.level, reads, 0, func(stm concurrency.STM) {
			for range 3 {
				stm.Get(s.key("a"), s.key("a"))
				stm.Rev(s.key("a"))
			}
		})
		costs("many keys in one Get", l.level, reads, 0, func(stm concurrency.STM) { stm.Get(s.keys(50)...) })
		costs("two Gets", l.level, reads+1, 0, func(stm concurrency.STM) { stm.Get(s.key("a")); stm.Get(s.key("b")) })
		costs("a read and a write", l.level, 2, 1, func(stm concurrency.STM) {
			stm.Put(s.key("a"), stm.Get(s.key("a")))
		})
		costs("a blind write", l.level, 1, 1, func(stm concurrency.STM) { stm.Put(s.key("a"), "1") })
		costs("a written key that is read", l.level, 1, 1, func(stm concurrency.STM) {
			stm.Put(s.key("a"), "1")
			stm.Get(s.key("a"))
		})
		// There is no key to ask for: what makes the answer a new one is an entry of the log.
		costs("no keys", l.level, 1, 1, func(stm concurrency.STM) { stm.Get() })
		costs("nothing", l.level, 1, 1, func(concurrency.STM) {})
	}
}

func TestSTMAbortContextEndsConflicts(t *testing.T) {
	t.Parallel()
	for _, l := range levels[:3] {
		for _, last := range []int{1, 3} {
			s, attempts := newSTMFixture(t, server(t)), 0
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			_, err := concurrency.NewSTM(s.client, func(stm concurrency.STM) error {
				stm.Put(s.key("z"), stm.Get(s.key("x")))
				if attempts++; attempts == last {
					s.faults.After(fault.Txn, 1, func(error) { cancel() })
				}
				s.put(t, "x", strconv.Itoa(attempts))
				return nil
			}, concurrency.WithAbortContext(ctx), concurrency.WithIsolation(l.level))
			require.Equal(t, context.Canceled, err, "the conflict was answered, so the outcome is known")
			require.Equal(t, last, attempts)
			require.Nil(t, s.kv(t, "z"))
		}
	}
}

func TestSTMAbortContextBoundsARead(t *testing.T) {
	t.Parallel()
	s := newSTMFixture(t, server(t))
	gate := s.faults.Hold(fault.Get, 1)
	ctx, cancel := context.WithCancel(t.Context())
	call := etcdtest.Go(func() error {
		_, err := concurrency.NewSTM(s.client, func(stm concurrency.STM) error {
			stm.Get(s.key("x"))
			return errors.New("Get has returned")
		}, concurrency.WithAbortContext(ctx))
		return err
	})
	requireClosed(t, gate.Reached(), "the read is under way")
	require.True(t, call.Running())
	cancel()
	require.Equal(t, context.Canceled, call.Wait(t))
}

// The commit has an error of its own.
func TestSTMAbortContextIsReportedBesideTheErrorOfTheCommit(t *testing.T) {
	t.Parallel()
	for reported, cause := range map[error]error{
		rpctypes.ErrTimeoutDueToLeaderFail:                            context.Canceled,         // it ends meanwhile
		status.Error(codes.DeadlineExceeded, "noticed by the server"): context.DeadlineExceeded, // first
	} {
		s := newSTMFixture(t, server(t))
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if cause == context.Canceled {
			s.faults.After(fault.Txn, 1, func(error) { cancel() })
		}
		s.faults.LoseAnswer(fault.Txn, 1, reported)
		_, err := concurrency.NewSTM(s.client, write([]string{s.key("x")}), concurrency.WithAbortContext(ctx))
		require.ErrorIs(t, err, concurrency.ErrCommitUnknown)
		require.ErrorIs(t, err, cause)
		require.ErrorIs(t, err, reported)
	}
}

func TestSTMThatEndsBeforeTheCommitSendsNothing(t *testing.T) {
	t.Parallel()
	for name, end := range map[string]func(c *clientv3.Client, cancel func()){
		"the abort context ends": func(_ *clientv3.Client, cancel func()) { cancel() },
		"the client is closed":   func(c *clientv3.Client, _ func()) { c.Close() },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newSTMFixture(t, server(t))
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			_, err := concurrency.NewSTM(s.client, func(stm concurrency.STM) error {
				stm.Put(s.key("x"), "1")
				end(s.client, cancel)
				return nil
			}, concurrency.WithAbortContext(ctx))
			require.Equal(t, context.Canceled, err)
			require.Zero(t, s.faults.KV())
		})
	}
	t.Run("the client was closed before", func(t *testing.T) {
		t.Parallel()
		c := client(t)
		require.NoError(t, c.Close())
		for _, opts := range [][]concurrency.STMOption{nil, {concurrency.WithAbortContext(t.Context())}} {
			_, err := concurrency.NewSTM(c, func(concurrency.STM) error {
				t.Error("the function was run")
				return nil
			}, opts...)
			require.Equal(t, context.Canceled, err)
		}
	})
}

func TestSTMAbortContextOfAClientMadeByHand(t *testing.T) {
	t.Parallel()
	s := newSTMFixture(t, server(t))
	for _, opts := range [][]concurrency.STMOption{nil, {concurrency.WithAbortContext(t.Context())}} {
		_, err := concurrency.NewSTM(&clientv3.Client{KV: s.client.KV}, write([]string{s.key("x")}), opts...)
		require.NoError(t, err)
	}
}

func TestSTMPrefetchThatFails(t *testing.T) {
	t.Parallel()
	_, err := concurrency.NewSTM(client(t), func(concurrency.STM) error {
		t.Error("the function was run")
		return nil
	}, concurrency.WithPrefetch(""))
	require.Equal(t, rpctypes.ErrEmptyKey, err)
}

func TestSTMErrorsOfAReadAreReturnedAsTheyAre(t *testing.T) {
	t.Parallel()
	s := newSTMFixture(t, server(t))
	reads := map[fault.Kind]func(stm concurrency.STM){
		fault.Get: func(stm concurrency.STM) { stm.Rev(s.key("x")) },
		fault.Txn: func(stm concurrency.STM) { stm.Get(s.key("x"), s.key("y")) },
	}
	for kind, read := range reads {
		s.faults.Refuse(kind, 1, codes.PermissionDenied, "etcdserver: permission denied")
		resp, err := concurrency.NewSTM(s.client, func(stm concurrency.STM) error {
			stm.Put(s.key("x"), "1")
			read(stm)
			t.Error("the read has returned")
			return nil
		})
		require.Equal(t, rpctypes.ErrPermissionDenied, err)
		require.Nil(t, resp)
		require.Nil(t, s.kv(t, "x"))
	}
}

func TestSTMErrorsOfACommitAreReturnedAsTheyAre(t *testing.T) {
	t.Parallel()
	s := newSTMFixture(t, server(t))
	for want, write := range map[error]func(stm concurrency.STM){
		rpctypes.ErrEmptyKey:      func(stm concurrency.STM) { stm.Put("", "v") },
		rpctypes.ErrLeaseNotFound: func(stm concurrency.STM) { stm.Put(s.key("x"), "v", clientv3.WithLease(1)) },
	} {
		_, err := concurrency.NewSTM(s.client, func(stm concurrency.STM) error { write(stm); return nil })
		require.Equal(t, want, err)
		require.NotErrorIs(t, err, concurrency.ErrCommitUnknown)
	}
}

func TestSTMErrorsThatLeaveTheCommitUnknown(t *testing.T) {
	t.Parallel()
	for what, cause := range map[string]error{
		"an election among the servers":          rpctypes.ErrTimeoutDueToLeaderFail,
		"a server that has run out of space":     rpctypes.ErrNoSpace,
		"an answer that is too large to be sent": status.Error(codes.ResourceExhausted, "grpc: trying to send message larger than max (9 vs. 8)"),
	} {
		t.Run(what, func(t *testing.T) {
			t.Parallel()
			s := newSTMFixture(t, server(t))
			s.faults.LoseAnswer(fault.Txn, 1, cause)
			_, err := concurrency.NewSTM(s.client, func(stm concurrency.STM) error {
				stm.Put(s.key("x"), stm.Get(s.key("x"))+"1")
				return nil
			})
			require.ErrorIs(t, err, concurrency.ErrCommitUnknown)
			require.ErrorIs(t, err, cause)
			require.Equal(t, "1", s.value(t, "x"))
		})
	}
}

func TestSTMErrorsOfAServerWithoutSpace(t *testing.T) {
	t.Parallel()
	if !server(t).Embedded() { // only those can be configured
		return
	}
	s := newSTMFixture(t, etcdtest.New(t, etcdtest.Config(func(_ int, cfg *embed.Config) { cfg.QuotaBackendBytes = 1 << 20 })))
	s.put(t, "old", "1")
	for full := false; !full; {
		_, err := s.outside.Put(t.Context(), "filler", strings.Repeat("x", 100<<10))
		full = errors.Is(err, rpctypes.ErrNoSpace)
	}
	put := func(key string, read bool) error {
		_, err := concurrency.NewSTM(s.client, func(stm concurrency.STM) error {
			if read {
				stm.Get(s.key("another"))
			}
			stm.Put(s.key(key), "2")
			return nil
		})
		return err
	}
	require.Equal(t, rpctypes.ErrNoSpace, put("old", true), "comparable, because nothing was written")
	require.Equal(t, rpctypes.ErrNoSpace, put("new", true))
	err := put("new", false)
	require.ErrorIs(t, err, rpctypes.ErrNoSpace)
	require.ErrorIs(t, err, concurrency.ErrCommitUnknown, "no read shows the revision before")
	_, err = concurrency.NewSTM(s.client, func(stm concurrency.STM) error { stm.Del(s.key("old")); return nil })
	require.NoError(t, err)
}

// Calls that write nothing are repeated after transient errors.
func TestSTMRetries(t *testing.T) {
	t.Parallel()
	repeatable := concurrency.WithIsolation(concurrency.RepeatableReads)
	t.Run("a read of several keys", func(t *testing.T) {
		t.Parallel()
		for _, l := range levels {
			s := newSTMFixture(t, server(t))
			s.put(t, "x", "1", "y", "2")
			s.faults.LoseAnswers(fault.Txn, 2)
			s.run(t, func(stm concurrency.STM, _ int) {
				require.Equal(t, "1", stm.Get(s.key("x"), s.key("y")))
				require.Equal(t, "Txn 3", s.faults.String())
			}, concurrency.WithIsolation(l.level))
		}
	})
	t.Run("a commit that only compares", func(t *testing.T) {
		t.Parallel()
		s := newSTMFixture(t, server(t))
		s.faults.LoseAnswers(fault.Txn, 2)
		s.run(t, func(stm concurrency.STM, _ int) { stm.Get(s.key("x")) }, repeatable)
		require.Equal(t, "Get 1, Txn 3", s.faults.String())
	})
	t.Run("an empty commit", func(t *testing.T) {
		t.Parallel()
		s := newSTMFixture(t, server(t))
		s.faults.LoseAnswers(fault.Txn, 2)
		s.run(t, func(concurrency.STM, int) {})
		require.Equal(t, "Txn 3", s.faults.String())
	})
	t.Run("until the context ends", func(t *testing.T) {
		t.Parallel()
		s := newSTMFixture(t, server(t))
		ctx, cancel := context.WithCancel(t.Context())
		s.faults.After(fault.Txn, 2, func(error) { cancel() })
		s.faults.LoseAnswers(fault.Txn, 1000)
		_, err := concurrency.NewSTM(s.client, func(stm concurrency.STM) error {
			stm.Get(s.key("x"), s.key("y"))
			return nil
		}, concurrency.WithAbortContext(ctx))
		require.Equal(t, context.Canceled, err)
		require.Equal(t, 2, s.faults.Count(fault.Txn))
	})
}

func TestSTMFunctionPanics(t *testing.T) {
	t.Parallel()
	t.Run("and the stack has the place", func(t *testing.T) {
		t.Parallel()
		defer func() {
			_, ok := recover().(runtime.Error)
			require.True(t, ok)
			stack := make([]byte, 1<<16)
			require.Contains(t, string(stack[:runtime.Stack(stack, false)]), "concurrency_test.divide")
		}()
		concurrency.NewSTM(client(t), func(s concurrency.STM) error { s.Put("quotient", strconv.Itoa(divide(1, 0))); return nil })
	})
	t.Run("after a read that failed", func(t *testing.T) {
		t.Parallel()
		s := newSTMFixture(t, server(t))
		s.faults.Refuse(fault.Get, 1, codes.PermissionDenied, "etcdserver: permission denied")
		require.PanicsWithValue(t, "own", func() {
			concurrency.NewSTM(s.client, func(stm concurrency.STM) error {
				defer func() { recover(); panic("own") }()
				stm.Get(s.key("x"))
				return nil
			})
		})
	})
}

//go:noinline
func divide(a, b int) int { return a / b }

// A function can recover the panic by which a failed read ends it. Nothing is committed then.
func TestSTMFunctionRecovers(t *testing.T) {
	t.Parallel()
	for name, result := range map[string]error{"and returns nil": nil, "and returns an error": errOwn} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newSTMFixture(t, server(t))
			s.faults.Refuse(fault.Get, 1, codes.PermissionDenied, "etcdserver: permission denied")
			_, err := concurrency.NewSTM(s.client, func(stm concurrency.STM) error {
				stm.Put(s.key("z"), "z")
				func() {
					defer func() { recover() }()
					stm.Get(s.key("x"))
				}()
				return result
			})
			require.Equal(t, rpctypes.ErrPermissionDenied, err)
			require.Nil(t, s.kv(t, "z"))
			require.Zero(t, s.faults.Count(fault.Txn))
		})
	}
	t.Run("inside another transaction, which does not take the error for its own", func(t *testing.T) {
		t.Parallel()
		s := newSTMFixture(t, server(t))
		s.faults.Refuse(fault.Get, 1, codes.PermissionDenied, "etcdserver: permission denied")
		_, err := concurrency.NewSTM(s.client, func(outer concurrency.STM) error {
			concurrency.NewSTM(s.client, func(inner concurrency.STM) error {
				inner.Put(s.key("z"), "z")
				outer.Get(s.key("x"))
				return nil
			})
			t.Error("the inner transaction has returned")
			return nil
		})
		require.Equal(t, rpctypes.ErrPermissionDenied, err)
		require.Nil(t, s.kv(t, "z"))
	})
}

func TestSTMBadInput(t *testing.T) {
	t.Parallel()
	s, c := newSTMFixture(t, server(t)), client(t)
	apply := func(concurrency.STM) error {
		t.Error("the function was run")
		return nil
	}
	in := func(use func(stm concurrency.STM)) func() {
		return func() { concurrency.NewSTM(s.client, func(stm concurrency.STM) error { use(stm); return nil }) }
	}
	var none context.Context
	for name, bug := range map[string]func(){
		"nil client":               func() { concurrency.NewSTM(nil, apply) },
		"nil function":             func() { concurrency.NewSTM(c, nil) },
		"nil option":               func() { concurrency.NewSTM(c, apply, nil) },
		"nil context":              func() { concurrency.NewSTM(c, apply, concurrency.WithAbortContext(none)) },
		"level -1":                 func() { concurrency.WithIsolation(-1) },
		"level 4":                  func() { concurrency.WithIsolation(4) },
		"limit 0":                  func() { concurrency.WithMaxTxnOps(0) },
		"limit -1":                 func() { concurrency.WithMaxTxnOps(-1) },
		"no attempts":              func() { concurrency.WithMaxAttempts(0) },
		"no guard":                 func() { concurrency.WithGuard() },
		"prefetched range":         func() { concurrency.WithPrefetchRange("b", "a") },
		"deprecated, nil context":  func() { concurrency.NewSTMSerializable(none, c, apply) },
		"deprecated, nil client":   func() { concurrency.NewSTMRepeatable(t.Context(), nil, apply) },
		"deprecated, nil function": func() { concurrency.NewSTMReadCommitted(t.Context(), c, nil) },
		"the end before the begin": in(func(stm concurrency.STM) { stm.Range("b", "a") }),
		"an empty range":           in(func(stm concurrency.STM) { stm.Range("a", "a") }),
		"no end":                   in(func(stm concurrency.STM) { stm.Range("a", "") }),
		"RangeN":                   in(func(stm concurrency.STM) { stm.RangeN("b", "a", 1) }),
		"no keys":                  in(func(stm concurrency.STM) { stm.RangeN("a", "b", 0) }),
		"DelRange":                 in(func(stm concurrency.STM) { stm.DelRange("b", "a") }),
		"Retry without a read":     in(func(stm concurrency.STM) { stm.Put("a", ""); stm.Get("a"); stm.Retry() }),
	} {
		t.Run(name, func(t *testing.T) {
			requireOurPanic(t, bug)
			require.Zero(t, s.faults.KV(), "nothing is sent")
		})
	}
}

func TestSTMUsedAfterItsFunction(t *testing.T) {
	t.Parallel()
	s := newSTMFixture(t, server(t))
	var kept concurrency.STM
	s.run(t, func(stm concurrency.STM, _ int) { kept = stm })
	uses := []func(){
		func() { kept.Get("a") }, func() { kept.Get() }, func() { kept.Rev("a") }, func() { kept.Put("a", "1") }, func() { kept.Del("a") },
		func() { kept.Lookup("a") }, func() { kept.Entry("a") }, func() { kept.Range("a", "b") }, func() { kept.RangeN("a", "b", 1) },
		func() { kept.DelRange("a", "b") }, func() { kept.Retry() },
	}
	for _, use := range uses {
		requireOurPanic(t, use)
	}
	requireOurPanic(t, func() { // in a later transaction
		concurrency.NewSTM(s.client, func(concurrency.STM) error { uses[0](); return nil })
	})
}

// Each deprecated constructor runs at its level, and its context ends it.
func TestSTMDeprecated(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		run  func(context.Context, *clientv3.Client, func(concurrency.STM) error) (*clientv3.TxnResponse, error)
		seen []string
	}{
		"Repeatable":    {concurrency.NewSTMRepeatable, []string{"01", "11"}},
		"Serializable":  {concurrency.NewSTMSerializable, []string{"00", "11"}},
		"ReadCommitted": {concurrency.NewSTMReadCommitted, []string{"01"}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newSTMFixture(t, server(t))
			s.put(t, "x", "0", "y", "0")
			var seen []string
			resp, err := tc.run(t.Context(), s.client, func(stm concurrency.STM) error {
				x := stm.Get(s.key("x"))
				if len(seen) == 0 {
					s.put(t, "x", "1", "y", "1")
				} else {
					s.put(t, "z", "a conflict at SerializableSnapshot")
				}
				seen = append(seen, x+stm.Get(s.key("y")))
				stm.Put(s.key("z"), "z")
				return nil
			})
			require.NoError(t, err)
			require.True(t, resp.Succeeded)
			require.Equal(t, tc.seen, seen)
			require.Equal(t, "z", s.value(t, "z"))
			_, err = tc.run(cancelled(), s.client, func(concurrency.STM) error { return nil })
			require.Equal(t, context.Canceled, err)
		})
	}
}

// The numbers of the levels are part of the API.
func TestIsolationNumbers(t *testing.T) {
	t.Parallel()
	for i, l := range levels {
		require.EqualValues(t, i, l.level, l.name)
	}
	s := newSTMFixture(t, server(t))
	attempts := s.run(t, func(stm concurrency.STM, attempt int) { // SerializableSnapshot by default
		stm.Get(s.key("x"))
		stm.Put(s.key("z"), "z")
		if attempt == 1 {
			s.put(t, "z", "outside")
		}
	})
	require.Equal(t, 2, attempts)
}

// A conflict makes two attempts out of one.
func TestSTMConflicts(t *testing.T) {
	t.Parallel()
	never := func(concurrency.Isolation) bool { return false }
	reads := func(l concurrency.Isolation) bool { return l != concurrency.ReadCommitted }
	strictly := func(l concurrency.Isolation) bool { return l == concurrency.SerializableSnapshot }

	get := func(s *stmFixture, stm concurrency.STM) { stm.Get(s.key("b"), s.key("c")) }
	update := func(s *stmFixture, stm concurrency.STM) { stm.Put(s.key("b"), stm.Get(s.key("b"))+"+") }
	remove := func(s *stmFixture, stm concurrency.STM) { stm.Get(s.key("b")); stm.Del(s.key("b")) }
	blind := func(s *stmFixture, stm concurrency.STM) { stm.Put(s.key("b"), "") }
	putAfterRead := func(s *stmFixture, stm concurrency.STM) {
		stm.Get("other")
		stm.Put(s.key("b"), "")
		stm.Put(s.key("c"), "")
	}
	delAfterRead := func(s *stmFixture, stm concurrency.STM) { stm.Get("other"); stm.Del(s.key("b")) }

	whole := func(s *stmFixture, stm concurrency.STM) { stm.Range(s.all()) }
	first := func(s *stmFixture, stm concurrency.STM) { stm.RangeN(s.key(""), s.key("z"), 1) }
	pieces := func(s *stmFixture, stm concurrency.STM) {
		stm.Range(s.key("e"), s.key("g"))
		stm.Get(s.key("c"))
		stm.Range(s.all())
	}
	blindRange := func(s *stmFixture, stm concurrency.STM) { stm.DelRange(s.all()) }
	rangeAfterRead := func(s *stmFixture, stm concurrency.STM) { stm.Get("other"); stm.DelRange(s.all()) }
	for _, tc := range []struct {
		name      string
		apply     func(s *stmFixture, stm concurrency.STM)
		interfere string
		conflicts func(l concurrency.Isolation) bool
	}{
		{"a key read is changed", get, "b put", reads},
		{"a key read is put again with the same value", get, "b same", reads},
		{"a key read is deleted", get, "b del", reads},
		{"a key read is deleted and put again", get, "b again", reads},
		{"a key read that did not exist is created", get, "c put", reads},
		{"a key read and written is changed", update, "b put", reads},
		{"a key read and written is deleted", update, "b del", reads},
		{"a key read and deleted is changed", remove, "b put", reads},
		{"a key read and deleted is deleted", remove, "b del", reads},
		{"a key only written is changed before anything is read", blind, "b put", never},
		{"a key only written is deleted before anything is read", blind, "b del", never},
		{"a key only written is changed", putAfterRead, "b put", strictly},
		{"a key only written is created", putAfterRead, "c put", strictly},
		{"a key only written is deleted", putAfterRead, "b del", never},
		{"a key only deleted is changed", delAfterRead, "b put", strictly},
		{"a key only deleted is deleted", delAfterRead, "b del", never},
		{"another key is changed", update, "c put", never},

		{"a key is created in a range", whole, "c put", reads},
		{"a key of a range is changed", whole, "d put", reads},
		{"a key of a range is put again with the same value", whole, "d same", reads},
		{"a key of a range is deleted", whole, "d del", reads},
		{"a key of a range is deleted and put again", whole, "d again", reads},
		{"the first key of a range is deleted", whole, "b del", reads},
		{"a key is created after the first of RangeN", first, "c put", never},
		{"a key is created before the first of RangeN", first, "a put", reads},
		{"the first key of RangeN is deleted", first, "b del", reads},
		{"the second key of RangeN is deleted", first, "d del", never},
		{"a key is created in a gap between two reads", pieces, "a put", reads},
		{"a key is created in the range read first", pieces, "ee put", reads},
		{"a key read before its range is created", pieces, "c put", reads},
		{"a key of the range read first is deleted", pieces, "f del", reads},
		{"a key is created in a range that is deleted", rangeAfterRead, "c put", strictly},
		{"a key of a range that is deleted is deleted", rangeAfterRead, "d del", never},
		{"a range is deleted before anything is read", blindRange, "c put", never},
	} {
		t.Run(tc.name, func(t *testing.T) {
			t.Parallel()
			s := newSTMFixture(t, server(t))
			for _, l := range levels {
				_, err := s.outside.Delete(t.Context(), s.key(""), clientv3.WithPrefix())
				require.NoError(t, err)
				s.put(t, "b", "1", "d", "2", "f", "3")
				k, how, _ := strings.Cut(tc.interfere, " ")
				attempts := s.run(t, func(stm concurrency.STM, attempt int) {
					tc.apply(s, stm)
					stm.Put("out of "+s.key("z"), "z")
					if attempt == 1 {
						s.interfere(t, k, how)
					}
				}, concurrency.WithIsolation(l.level))
				require.Equal(t, tc.conflicts(l.level), attempts == 2, "%d attempts at %s", attempts, l.name)
			}
		})
	}
}

// strict is a KV that notes which reads may be answered by a member that lags behind.
type strict struct {
	clientv3.KV
	serializable []bool
}

func (k *strict) Get(
	ctx context.Context, key string, opts ...clientv3.OpOption,
) (*clientv3.GetResponse, error) {
	k.serializable = append(k.serializable, clientv3.OpGet(key, opts...).IsSerializable())
	return k.KV.Get(ctx, key, opts...)
}

func TestSTMReadsThatAreNotPinnedAreLinearizable(t *testing.T) {
	t.Parallel()
	for _, l := range levels {
		t.Run(l.name, func(t *testing.T) {
			t.Parallel()
			s := newSTMFixture(t, server(t))
			kv := &strict{KV: s.client.KV}
			s.client.KV = kv
			s.run(t, func(stm concurrency.STM, _ int) {
				stm.Get(s.key("x"))
				stm.Get(s.key("y"))
			}, concurrency.WithIsolation(l.level))
			require.Equal(t, []bool{false, l.snapshot}, kv.serializable)
		})
	}
}

func TestSTMDoesSomethingElseAfterAConflict(t *testing.T) {
	t.Parallel()
	t.Run("it only reads", func(t *testing.T) {
		t.Parallel()
		s := newSTMFixture(t, server(t))
		rev := int64(0)
		resp, err := concurrency.NewSTM(s.client, func(stm concurrency.STM) error {
			if stm.Get(s.key("x")) == "" {
				stm.Put(s.key("z"), "z")
				rev = s.put(t, "x", "1")
			}
			return nil
		})
		require.NoError(t, err)
		require.GreaterOrEqual(t, resp.Header.Revision, rev)
		require.Nil(t, s.kv(t, "z"))
		require.Equal(t, 2, s.faults.KV(), "a read and a commit that conflicted")
	})
	t.Run("it only writes", func(t *testing.T) {
		t.Parallel()
		s := newSTMFixture(t, server(t))
		attempts := s.run(t, func(stm concurrency.STM, attempt int) {
			if attempt == 1 {
				stm.Get(s.key("x"))
				s.put(t, "x", "1")
			} else {
				s.put(t, "z", "no conflict, because nothing was read")
			}
			stm.Put(s.key("z"), "z")
		})
		require.Equal(t, 2, attempts)
		require.Equal(t, "z", s.value(t, "z"))
	})
}

func TestSTMCompaction(t *testing.T) {
	t.Parallel()
	cluster := etcdtest.New(t) // a compaction affects all tests on a server
	compact := func(t *testing.T, s *stmFixture, rev int64) {
		_, err := s.outside.Compact(t.Context(), rev)
		require.NoError(t, err)
	}
	t.Run("between a conflict and a new read is another conflict", func(t *testing.T) {
		s := newSTMFixture(t, cluster)
		s.put(t, "x", "0", "y", "0")
		attempts := s.run(t, func(stm concurrency.STM, attempt int) {
			x := stm.Get(s.key("x"))
			switch attempt {
			case 1:
				s.put(t, "x", "1", "y", "1")
			case 2:
				compact(t, s, s.put(t, "x", "2", "y", "2"))
				fallthrough
			default:
				require.Equal(t, x, stm.Get(s.key("y"), s.key("z")))
				require.Equal(t, 3, attempt)
			}
			stm.Put(s.key("w"), x)
		})
		require.Equal(t, 3, attempts)
	})
	t.Run("a function that recovers it is run again", func(t *testing.T) {
		s := newSTMFixture(t, cluster)
		s.put(t, "x", "0")
		attempts := s.run(t, func(stm concurrency.STM, attempt int) {
			stm.Get(s.key("x"))
			if attempt == 1 {
				compact(t, s, s.put(t, "x", "1"))
				func() {
					defer func() { require.NotNil(t, recover()) }()
					stm.Get(s.key("y"))
				}()
			}
		})
		require.Equal(t, 2, attempts)
	})
}

func TestSTMFutureRevision(t *testing.T) {
	t.Parallel()
	s := newSTMFixture(t, server(t))
	s.put(t, "x", "0", "y", "0", "z", "0")
	s.faults.FutureRevision(2) // what a lagging member says of pinned reads
	attempts := s.run(t, func(stm concurrency.STM, _ int) {
		stm.Get(s.key("x"))
		s.put(t, "x", "1", "y", "1", "z", "1")
		require.Equal(t, "0", stm.Get(s.key("y")), "repeated at the same revision")
		require.Equal(t, "0", stm.Get(s.key("z"), s.key("none")))
	})
	require.Equal(t, 1, attempts)
	require.Equal(t, 3, s.faults.Count(fault.Get))
	require.Equal(t, 2, s.faults.Count(fault.Txn))
}

// A member that lags behind must not answer with an older revision than the client has seen.
func TestSTMHeaders(t *testing.T) {
	t.Parallel()
	if !server(t).Embedded() { // only those can be parted
		return
	}
	i := newPartitionedCluster(t, false)
	c := i.MemberClient(t, i.member)
	f := counted(t, c)
	key := prefix(t)
	none := clientv3.Compare(clientv3.CreateRevision(key+"none"), "=", 0)
	for name, apply := range map[string]struct {
		f    func(stm concurrency.STM)
		opts []concurrency.STMOption
	}{
		"a guard":          {f: func(concurrency.STM) {}, opts: []concurrency.STMOption{concurrency.WithGuard(none)}},
		"a read, snapshot": {f: func(stm concurrency.STM) { stm.Get(key) }},
		"a read, repeatable": {
			f:    func(stm concurrency.STM) { stm.Get(key) },
			opts: []concurrency.STMOption{concurrency.WithIsolation(concurrency.RepeatableReads)},
		},
	} {
		t.Run(name, func(t *testing.T) {
			for _, from := range []int{(i.member + 1) % 3, (i.member + 2) % 3} {
				i.Link(from, i.member).Delay(300 * time.Millisecond)
				i.Link(i.member, from).Delay(300 * time.Millisecond)
			}
			put, err := i.mainland.Put(t.Context(), key, "new")
			require.NoError(t, err)
			resp, err := concurrency.NewSTM(c, func(stm concurrency.STM) error { apply.f(stm); return nil }, apply.opts...)
			require.NoError(t, err)
			require.GreaterOrEqual(t, resp.Header.Revision, put.Header.Revision)
			require.Empty(t, resp.Responses)
			require.NotZero(t, f.KV())
			i.rejoin(t)
		})
	}
}

// behind answers a read at a revision as a member does that has only applied the store up to there.
type behind struct {
	clientv3.KV
	before func() // called before the second read
	reads  int
}

func (b *behind) Get(ctx context.Context, key string, opts ...clientv3.OpOption) (*clientv3.GetResponse, error) {
	if b.reads++; b.reads == 2 {
		b.before()
	}
	resp, err := b.KV.Get(ctx, key, opts...)
	if at := clientv3.OpGet(key, opts...).Rev(); err == nil && at != 0 {
		resp.Header.Revision = at
	}
	return resp, err
}

// The first range is read in two parts, and the second range between them.
func TestReadCommittedOfTwoRangesHasTheNewestHeader(t *testing.T) {
	t.Parallel()
	s, second := newSTMFixture(t, server(t)), newSTMFixture(t, server(t))
	s.fill(t, 4100, "")
	c := s.cluster.Client(t)
	c.KV = &behind{KV: s.client.KV, before: func() { second.put(t, "key", "new") }}
	rev := int64(0)
	resp, err := concurrency.NewSTM(c, func(stm concurrency.STM) error {
		rev = stm.Rev(second.key("key"))
		return nil
	}, concurrency.WithIsolation(concurrency.ReadCommitted), concurrency.WithMaxTxnOps(1),
		concurrency.WithPrefetchRange(s.all()), concurrency.WithPrefetchRange(second.all()))
	require.NoError(t, err)
	require.NotZero(t, rev)
	require.GreaterOrEqual(t, resp.Header.Revision, rev)
}

func TestSTMLimitCountsCheckedKeysAndRanges(t *testing.T) {
	t.Parallel()
	s := newSTMFixture(t, server(t))
	s.fill(t, 3, "v")
	_, err := concurrency.NewSTM(s.client, func(stm concurrency.STM) error {
		stm.Range(s.all())
		stm.Put("out of "+s.key("z"), "v") // checked too, at this level
		return nil
	}, concurrency.WithMaxTxnOps(4))
	require.ErrorIs(t, err, rpctypes.ErrTooManyOps)
	for _, number := range []string{" 1 writes", "5 checked keys and ranges", "the limit of 4"} {
		require.ErrorContains(t, err, number)
	}
	require.Equal(t, 1, s.faults.KV())
}

func TestSTMLimitHasReadsFetchedInParts(t *testing.T) {
	t.Parallel()
	s := newSTMFixture(t, server(t))
	s.run(t, func(stm concurrency.STM, _ int) { stm.Get(s.keys(5)...) }, concurrency.WithMaxTxnOps(2))
	require.Equal(t, 3, s.faults.KV())
}

// limited is a space on a server that has a limit of its own.
func limited(tb testing.TB, n uint) *stmFixture {
	tb.Helper()
	return newSTMFixture(tb, etcdtest.New(tb, etcdtest.Config(func(_ int, cfg *embed.Config) { cfg.MaxTxnOps = n })))
}

func TestSTMLimitOfTheServerThatIsHigherIsUsed(t *testing.T) {
	t.Parallel()
	if !server(t).Embedded() { // only those can be configured
		return
	}
	s := limited(t, 300)
	_, err := concurrency.NewSTM(s.client, write(s.keys(300)))
	require.NoError(t, err)
	s.faults.Reset()
	s.run(t, func(stm concurrency.STM, _ int) { stm.Put("z", stm.Get(s.keys(299)...)) })
	require.Equal(t, "Txn 4", s.faults.String(), "reads in three parts, and the commit")
	s.faults.Reset()
	s.run(t, func(stm concurrency.STM, _ int) { stm.Get(s.keys(200)...) }, concurrency.WithMaxTxnOps(300))
	require.Equal(t, 1, s.faults.KV(), "in one part")
}

func TestSTMLimitOfTheServerThatIsLowerMakesPartsSmaller(t *testing.T) {
	t.Parallel()
	if !server(t).Embedded() { // only those can be configured
		return
	}
	for _, n := range []uint{1, 20} {
		s := limited(t, n)
		_, err := s.outside.Put(t.Context(), s.key("49"), "last")
		require.NoError(t, err)
		attempts := s.run(t, func(stm concurrency.STM, attempt int) {
			before := s.faults.Count(fault.Txn)
			require.Equal(t, "last", stm.Get(s.keys(50)[49], s.keys(50)[0]))
			stm.Get(s.keys(50)...)
			if attempt == 2 && n > 1 {
				require.Equal(t, before+5, s.faults.Count(fault.Txn), "12 at most in each")
			}
		}, concurrency.WithIsolation(concurrency.ReadCommitted))
		require.Equal(t, 1, attempts)
	}
}

// What is beyond a server's or the client's size is refused, and certainly not carried out.
func TestSTMSizes(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		size int
		want func(t *testing.T, err error)
	}{
		"over the server's limit": {1600 << 10, func(t *testing.T, err error) {
			require.Equal(t, rpctypes.ErrRequestTooLarge, err)
		}},
		"over the client's limit": {3 << 20, func(t *testing.T, err error) {
			require.Equal(t, codes.ResourceExhausted, status.Code(err))
			require.NotErrorIs(t, err, concurrency.ErrCommitUnknown)
		}},
	} {
		large := strings.Repeat("x", tc.size)
		for what, apply := range map[string]func(stm concurrency.STM, key string){
			"a value":             func(stm concurrency.STM, key string) { stm.Put(key, large) },
			"a key":               func(stm concurrency.STM, key string) { stm.Put(key+large, "") },
			"values of many keys": func(stm concurrency.STM, key string) { putParts(stm, key, large) },
			"a key that is read":  func(stm concurrency.STM, key string) { stm.Get(key + large) },
		} {
			if what == "a key that is read" && tc.size < 2<<20 {
				continue // no limit of the server's is on reads
			}
			t.Run(what+" "+name, func(t *testing.T) {
				t.Parallel()
				s := newSTMFixture(t, server(t))
				_, err := concurrency.NewSTM(s.client, func(stm concurrency.STM) error { apply(stm, s.key("x")); return nil })
				tc.want(t, err)
				require.Empty(t, etcdtest.Keys(t, s.outside, s.name))
			})
		}
	}
	t.Run("an answer over the client's limit leaves the commit unknown", func(t *testing.T) {
		t.Parallel()
		s := newSTMFixture(t, server(t))
		s.put(t, "x", strings.Repeat("x", 4<<10))
		config := etcdtest.ClientConfig(server(t).Endpoints()...)
		config.MaxCallSendMsgSize, config.MaxCallRecvMsgSize = 1<<10, 1<<10
		c, err := clientv3.New(config)
		require.NoError(t, err)
		defer c.Close()
		_, err = concurrency.NewSTM(c, func(stm concurrency.STM) error {
			stm.Put(s.key("x"), "new", clientv3.WithPrevKV())
			return nil
		})
		require.ErrorIs(t, err, concurrency.ErrCommitUnknown)
		require.Equal(t, "new", s.value(t, "x"))
	})
}

// putParts puts a text in parts of 20 KiB.
func putParts(stm concurrency.STM, key, text string) {
	for i := 0; i < len(text); i += 20 << 10 {
		stm.Put(key+strconv.Itoa(i), text[i:min(i+20<<10, len(text))])
	}
}

// all is the interval of the space's keys.
func (s *stmFixture) all() (begin, end string) {
	return s.key(""), clientv3.GetPrefixRangeEnd(s.key(""))
}

// fill puts n keys, whose names have their order.
func (s *stmFixture) fill(tb testing.TB, n int, value string) {
	tb.Helper()
	for i := 0; i < n; i += 128 {
		var ops []clientv3.Op
		for j := i; j < min(i+128, n); j++ {
			ops = append(ops, clientv3.OpPut(s.key(fmt.Sprintf("%06d", j)), value))
		}
		_, err := s.outside.Txn(context.Background()).Then(ops...).Commit()
		require.NoError(tb, err)
	}
}

func TestRangeShowsAllThatIsStoredWithAKey(t *testing.T) {
	t.Parallel()
	s := newSTMFixture(t, server(t))
	id := granted(t, s.outside, 60)
	_, err := s.outside.Put(t.Context(), s.key("a"), "1", clientv3.WithLease(id))
	require.NoError(t, err)
	s.put(t, "b", "1")
	s.put(t, "b", "2")
	s.run(t, func(stm concurrency.STM, _ int) {
		begin, end := s.all()
		for i, kv := range stm.Range(begin, end) {
			want := s.kv(t, string('a'+rune(i)))
			require.Equal(t, want.String(), kv.String())
			require.Equal(t, want.String(), stm.Entry(string(kv.Key)).String())
		}
		stm.Put(s.key("b"), "3")
		require.Equal(t, &mvccpb.KeyValue{Key: []byte(s.key("b")), Value: []byte("3")}, stm.Entry(s.key("b")))
	})
}

// Transactions of one client share what they have read. A function may still change the entries that it was
// given, and its caller the response: nobody else sees that.
func TestTransactionsShareNoMemoryWithTheirCallers(t *testing.T) {
	t.Parallel()
	s := newSTMFixture(t, server(t))
	s.put(t, "a", "a", "n", "0")
	inside, out := make(chan struct{}), make(chan struct{})
	var first, second []string // the values of a
	call := etcdtest.Go(func() error {
		_, err := concurrency.NewSTM(s.client, func(stm concurrency.STM) error {
			first = append(first, string(stm.Entry(s.key("a")).Value))
			increment(stm, s.key("n"))
			switch len(first) {
			case 1:
				s.put(t, "n", "7")
			case 2:
				close(inside)
				<-out
			}
			return nil
		})
		return err
	})
	requireClosed(t, inside, "the second attempt")
	resp, err := concurrency.NewSTM(s.client, func(stm concurrency.STM) error {
		increment(stm, s.key("n"))
		for range 2 {
			entry := []*mvccpb.KeyValue{stm.Entry(s.key("a"))}
			for _, kv := range slices.Concat(entry, stm.Range(s.key("a"), s.key("b")), stm.RangeN(s.key("a"), s.key("b"), 1)) {
				second = append(second, string(kv.Value))
				kv.Value[0] = 'x'
			}
		}
		return nil
	})
	require.NoError(t, err)
	resp.Header.Revision = 0
	s.faults.Reset()
	close(out)
	require.NoError(t, call.Wait(t))
	require.Equal(t, []string{"a", "a", "a"}, first, "the third attempt uses what the second transaction has left")
	require.Equal(t, []string{"a", "a", "a", "a", "a", "a"}, second)
	require.Equal(t, "Txn 1", s.faults.String())
	require.Equal(t, "9", s.value(t, "n"))
}

func TestRangeOfAllKeys(t *testing.T) {
	t.Parallel()
	s := newSTMFixture(t, etcdtest.New(t))
	s.put(t, "a", "1")
	_, err := s.outside.Put(t.Context(), "\xff", "2")
	require.NoError(t, err)
	for _, begin := range []string{"", "\x00"} {
		s.run(t, func(stm concurrency.STM, _ int) {
			kvs := stm.Range(begin, clientv3.GetPrefixRangeEnd(""))
			require.Len(t, kvs, 2)
			stm.Put("\x00", "least")
			require.Equal(t, "least", string(stm.RangeN(begin, "\x00", 1)[0].Value))
			stm.DelRange("", "\x00")
			stm.Put("\x00", "least")
			stm.Put("m", "")
		})
		resp, err := s.outside.Get(t.Context(), "", clientv3.WithFromKey())
		require.NoError(t, err)
		require.Len(t, resp.Kvs, 2)
		_, err = s.outside.Txn(t.Context()).Then(clientv3.OpPut(s.key("a"), "1"), clientv3.OpPut("\xff", "2"),
			clientv3.OpDelete("\x00"), clientv3.OpDelete("m")).Commit()
		require.NoError(t, err)
	}
}

func TestRangeN(t *testing.T) {
	t.Parallel()
	s := newSTMFixture(t, server(t))
	s.put(t, "b", "1", "d", "2", "f", "3", "h", "4")
	s.run(t, func(stm concurrency.STM, _ int) {
		begin, end := s.all()
		first := func(n int) []string { return s.shown(stm.RangeN(begin, end, n)) }
		require.Equal(t, []string{"b=1", "d=2"}, first(2))
		stm.Del(s.key("b"))
		stm.Put(s.key("a"), "mine")
		stm.Put(s.key("g"), "mine")
		require.Equal(t, []string{"a=mine", "d=2", "f=3"}, first(3))
		require.Equal(t, []string{"a=mine", "d=2", "f=3", "g=mine", "h=4"}, first(math.MaxInt))
	})
}

// The commit compares ranges within a range that was prefetched together, however many they are.
func TestRangesWithinARangeThatIsKnown(t *testing.T) {
	t.Parallel()
	s := newSTMFixture(t, server(t))
	attempts := s.run(t, func(stm concurrency.STM, attempt int) {
		for i := range 200 {
			p := s.key(fmt.Sprintf("%03d/", i))
			require.Len(t, stm.Range(p, clientv3.GetPrefixRangeEnd(p)), (attempt-1)*max(0, i-198))
		}
		if attempt == 1 {
			s.put(t, "199/new", "")
		}
		stm.Put(s.key("out"), "")
	}, concurrency.WithPrefetchRange(s.all()), concurrency.WithMaxTxnOps(2))
	require.Equal(t, 2, attempts)
}

// The figures are exact.
func TestRangeCosts(t *testing.T) {
	t.Parallel()
	s := newSTMFixture(t, server(t))
	s.fill(t, 5000, "v")
	costs := func(what string, calls int, apply func(stm concurrency.STM, attempt int), opts ...concurrency.STMOption) {
		t.Helper()
		s.faults.Reset()
		s.run(t, apply, opts...)
		require.Equal(t, calls, s.faults.KV(), "%s made %v", what, s.faults)
	}
	first := func(n int) (begin, end string) { return s.key(""), s.key(fmt.Sprintf("%06d", n)) }
	for _, l := range levels {
		level := concurrency.WithIsolation(l.level)
		if !l.checkReads || l.snapshot {
			costs("a range of 1000, read", 1, func(stm concurrency.STM, _ int) {
				require.Len(t, stm.Range(first(1000)), 1000)
			}, level)
			costs("a range of 5000, read", 2, func(stm concurrency.STM, _ int) {
				require.Len(t, stm.Range(s.all()), 5000)
			}, level)
		}
		costs("a range of 50, read and written", 2, func(stm concurrency.STM, _ int) {
			for _, kv := range stm.Range(first(50)) {
				stm.Put(string(kv.Key), "new")
			}
		}, level)
		costs("two ranges and a key, prefetched", 2, func(stm concurrency.STM, _ int) {
			require.Len(t, stm.Range(first(50)), 50)
			require.Len(t, stm.Range(s.key("000070"), s.key("000080")), 10)
			stm.Put("out of "+s.key(""), stm.Get("out of "+s.key(""))+".")
		}, level, concurrency.WithPrefetchRange(first(50)), concurrency.WithPrefetch("out of "+s.key("")),
			concurrency.WithPrefetchRange(s.key("000070"), s.key("000080")))
		calls := 2
		if l.checkReads {
			calls++
		}
		if l.checkReads && !l.snapshot {
			calls++
		}
		costs("a range and a conflict", calls, func(stm concurrency.STM, attempt int) {
			require.Len(t, stm.Range(first(20)), 20)
			require.Len(t, stm.RangeN(s.key("000030"), s.key("1"), 2), 2)
			stm.Put("out of "+s.key(""), "")
			if attempt == 1 {
				s.put(t, "000003", "changed")
			}
		}, level, concurrency.WithPrefetchRange(first(40)))
	}
}

// Other clients write between the reads of the parts.
func TestRangeInPartsIsOfOneRevision(t *testing.T) {
	t.Parallel()
	for _, l := range levels {
		t.Run(l.name, func(t *testing.T) {
			t.Parallel()
			s := newSTMFixture(t, server(t))
			s.fill(t, 4100, "old")
			s.put(t, "000000", "old", "004099", "old")
			change := func() { s.put(t, "000000", "new", "004099", "new") }
			s.faults.Before(fault.Get, 2, change)
			attempts := 0
			_, err := concurrency.NewSTM(s.client, func(stm concurrency.STM) error {
				attempts++
				kvs := stm.Range(s.all())
				require.Len(t, kvs, 4100)
				require.Equal(t, string(kvs[0].Value), string(kvs[4099].Value))
				return nil
			}, concurrency.WithIsolation(l.level))
			if l.checkReads && !l.snapshot { // it has to check them all in its commit
				require.Equal(t, rpctypes.ErrTooManyOps, err)
			} else {
				require.NoError(t, err)
			}
			require.Equal(t, 1, attempts)
			s.faults.Before(fault.Get, s.faults.Count(fault.Get)+1, change)
			require.Equal(t, "new", s.value(t, "000000"))
		})
	}
	t.Run("a compaction between them starts another attempt", func(t *testing.T) {
		t.Parallel()
		for _, l := range levels {
			s := newSTMFixture(t, etcdtest.New(t))
			s.fill(t, 4100, "old")
			s.faults.Before(fault.Get, 2, func() {
				_, err := s.outside.Compact(t.Context(), s.put(t, "000000", "new", "004099", "new"))
				require.NoError(t, err)
			})
			_, err := concurrency.NewSTM(s.client, func(stm concurrency.STM) error {
				kvs := stm.Range(s.all())
				require.Equal(t, "new", string(kvs[0].Value))
				require.Equal(t, "new", string(kvs[4099].Value))
				return nil
			}, concurrency.WithIsolation(l.level))
			if l.checkReads && !l.snapshot {
				require.Equal(t, rpctypes.ErrTooManyOps, err)
			} else {
				require.NoError(t, err)
			}
			require.Equal(t, 4, s.faults.Count(fault.Get))
		}
	})
}

func TestRangeThatGrowsPastTheServersLimitBetweenAttempts(t *testing.T) {
	t.Parallel()
	for _, l := range levels[:2] {
		s, attempts := newSTMFixture(t, server(t)), 0
		s.fill(t, 126, "v")
		_, err := concurrency.NewSTM(s.client, func(stm concurrency.STM) error {
			attempts++
			require.Len(t, stm.Range(s.all()), 124+2*attempts)
			stm.Put("out of "+s.key(""), "")
			if attempts == 1 {
				s.put(t, "x", "128 keys and their range are", "y", "129 comparisons")
			}
			return nil
		}, concurrency.WithIsolation(l.level))
		require.Equal(t, rpctypes.ErrTooManyOps, err)
		require.Equal(t, 2, attempts)
	}
}

// small is a client of the space whose messages are small.
func (s *stmFixture) small(tb testing.TB) *clientv3.Client {
	tb.Helper()
	config := etcdtest.ClientConfig(server(tb).Endpoints()...)
	config.MaxCallSendMsgSize, config.MaxCallRecvMsgSize = 4<<10, 8<<10
	c, err := clientv3.New(config)
	require.NoError(tb, err)
	tb.Cleanup(func() { c.Close() })
	s.faults = counted(tb, c)
	return c
}

func TestRangeOverTheClientsSizeIsReadInSmallerParts(t *testing.T) {
	t.Parallel()
	s := newSTMFixture(t, server(t))
	s.fill(t, 50, strings.Repeat("x", 1<<10))
	c := s.small(t)
	for _, opts := range [][]concurrency.STMOption{nil, {
		concurrency.WithPrefetchRange(s.all()), concurrency.WithPrefetch(s.key("000001"), s.key("000002")),
	}} {
		_, err := concurrency.NewSTM(c, func(stm concurrency.STM) error {
			require.Len(t, stm.Range(s.all()), 50)
			return nil
		}, opts...)
		require.NoError(t, err)
	}
}

func TestRangeOfAKeyThatFitsIntoNoAnswer(t *testing.T) {
	t.Parallel()
	s := newSTMFixture(t, server(t))
	s.put(t, "a", "1", "b", strings.Repeat("x", 9<<10))
	_, err := concurrency.NewSTM(s.small(t), func(stm concurrency.STM) error {
		stm.Range(s.all())
		return nil
	})
	require.ErrorContains(t, err, "a single key of the range")
	require.ErrorContains(t, err, "vs. 8192")
}

func TestSTMOnWrappedClients(t *testing.T) {
	t.Parallel()
	work := func(t *testing.T, c *clientv3.Client, from, to string) {
		for _, l := range levels {
			attempts, opts := 0, []concurrency.STMOption{concurrency.WithIsolation(l.level)}
			if to != "\x00" { // there are keys behind the range
				guard := to + "guard"
				_, err := c.Put(t.Context(), guard, "")
				require.NoError(t, err)
				opts = append(opts, concurrency.WithGuard(clientv3.Compare(clientv3.CreateRevision(guard), "!=", 0)))
			}
			_, err := concurrency.NewSTM(c, func(stm concurrency.STM) error {
				attempts++
				n := len(stm.Range(from, to))
				require.Equal(t, attempts, n+1)
				require.Equal(t, n == 1, stm.Get(from+"a", from+"c") == "1")
				if attempts == 1 {
					_, err := c.Put(t.Context(), from+"a", "1")
					require.NoError(t, err)
				}
				if n == 0 && l.checkReads {
					stm.Retry()
				}
				stm.DelRange(from, to)
				stm.Put(from+"b", "2")
				return nil
			}, opts...)
			require.NoError(t, err)
			require.Equal(t, l.checkReads, attempts == 2)
			resp, err := c.Get(t.Context(), from+"a")
			require.NoError(t, err)
			require.Empty(t, resp.Kvs)
			_, err = c.Delete(t.Context(), from+"b")
			require.NoError(t, err)
		}
	}
	t.Run("in a namespace", func(t *testing.T) {
		t.Parallel()
		for _, all := range [][2]string{{"a", "z"}, {"", "\x00"}} {
			c, space := client(t), prefix(t)+"/"
			c.KV, c.Watcher = namespace.NewKV(c.KV, space), namespace.NewWatcher(c.Watcher, space)
			work(t, c, all[0], all[1])
		}
	})
	t.Run("the server's own", func(t *testing.T) {
		t.Parallel()
		if !server(t).Embedded() { // only those can be spoken to without a connection
			return
		}
		name := prefix(t)
		work(t, server(t).InProcess(t), name+"/", name+"0")
	})
}

// waiting starts a transaction that waits until seen returns "" no more, and then writes what it has returned
// to "out".
func (s *stmFixture) waiting(seen func(stm concurrency.STM) string, opts ...concurrency.STMOption) *etcdtest.Call {
	return etcdtest.Go(func() error {
		_, err := concurrency.NewSTM(s.client, func(stm concurrency.STM) error {
			value := seen(stm)
			stm.Put(s.key("out"), value)
			if value == "" {
				stm.Retry()
			}
			return nil
		}, opts...)
		return err
	})
}

// blocked waits until the transaction waits, by n watches.
func (s *stmFixture) blocked(t *testing.T, n int) {
	t.Helper()
	etcdtest.Eventually(t, func() bool { return s.faults.Count(fault.Watch) == n }, "%d watches", n)
}

// two, full and vacant are what the transactions of TestRetry wait for. They return "" until it has happened.
func (s *stmFixture) two(stm concurrency.STM) string {
	return stm.Get(s.key("a")) + stm.Get(s.key("b"))
}

func (s *stmFixture) full(stm concurrency.STM) string {
	if kvs := stm.Range(s.key("a"), s.key("c")); len(kvs) != 1 {
		return string(kvs[0].Value)
	}
	return ""
}

func (s *stmFixture) vacant(stm concurrency.STM) string {
	if _, found := stm.Lookup(s.key("a")); found {
		return ""
	}
	return "deleted"
}

var retries = map[string]struct {
	seen    func(s *stmFixture, stm concurrency.STM) string
	watches int
	before  []string
	change  func(t *testing.T, s *stmFixture)
	want    string
	calls   string // after the change, at levels with a snapshot
}{
	"a key is created": {
		(*stmFixture).two, 2, nil,
		func(t *testing.T, s *stmFixture) { s.put(t, "b", "1") },
		"1",
		"Get 2, Txn 1",
	},
	"a key is created in a range": {
		(*stmFixture).full, 1,
		[]string{"b", "1"},
		func(t *testing.T, s *stmFixture) { s.put(t, "a", "2") },
		"2",
		"Txn 1",
	},
	"a key is deleted": {
		(*stmFixture).vacant, 1,
		[]string{"a", "1"},
		func(t *testing.T, s *stmFixture) { s.del(t, "a") },
		"deleted",
		"Txn 1",
	},
	"several revisions at once": {
		(*stmFixture).full, 1,
		[]string{"b", "1"},
		func(t *testing.T, s *stmFixture) { s.put(t, "b", "2"); s.put(t, "a", "3") },
		"3",
		"",
	},
}

func TestRetry(t *testing.T) {
	t.Parallel()
	cluster := etcdtest.New(t) // without writes by other tests
	for name, tc := range retries {
		for _, l := range levels[:3] {
			t.Run(name+", at "+l.name, func(t *testing.T) {
				s := newSTMFixture(t, cluster)
				if tc.before != nil {
					s.put(t, tc.before...)
				}
				var begun sync.WaitGroup
				for i := range tc.watches {
					begun.Add(1)
					s.faults.After(fault.Watch, i+1, func(error) { begun.Done() })
				}
				call := s.waiting(func(stm concurrency.STM) string { return tc.seen(s, stm) }, concurrency.WithIsolation(l.level))
				begun.Wait()
				s.put(t, "out", "written outside", "other", "x")
				require.True(t, call.Running())
				s.faults.Reset()
				tc.change(t, s)
				require.NoError(t, call.Wait(t))
				require.Equal(t, tc.want, s.value(t, "out"))
				if tc.calls != "" && l.snapshot {
					require.Equal(t, tc.calls, s.faults.String())
				}
			})
		}
	}
}

// A comparison when the watch begins shows what has changed between the read and the watch.
func TestRetryMissesNothingBeforeTheWatch(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(t *testing.T, s *stmFixture){
		"put":     func(t *testing.T, s *stmFixture) { s.put(t, "a", "changed") },
		"deleted": func(t *testing.T, s *stmFixture) { s.del(t, "a") },
		"in front": func(t *testing.T, s *stmFixture) {
			s.put(t, "A", "created in the range")
		},
	} {
		for _, l := range levels[:3] {
			t.Run(name+", at "+l.name, func(t *testing.T) {
				t.Parallel()
				s := newSTMFixture(t, server(t))
				s.put(t, "a", "1", "b", "2")
				s.faults.Before(fault.Watch, 1, func() { change(t, s) })
				call := s.waiting(func(stm concurrency.STM) string {
					kvs := stm.Range(s.key("A"), s.key("c"))
					if s.shown(kvs)[0] == "a=1" {
						return ""
					}
					return "seen"
				}, concurrency.WithIsolation(l.level))
				require.NoError(t, call.Wait(t))
				require.Equal(t, "seen", s.value(t, "out"))
				require.Equal(t, 1, s.faults.Count(fault.Watch))
			})
		}
	}
	t.Run("other writes in the gap end nothing", func(t *testing.T) {
		t.Parallel()
		s := newSTMFixture(t, server(t))
		s.faults.Before(fault.Watch, 1, func() { s.put(t, "other", "x") })
		call := s.waiting(func(stm concurrency.STM) string { return stm.Get(s.key("a")) })
		etcdtest.Eventually(t, func() bool { return s.faults.Count(fault.Txn) == 1 }, "the comparison")
		require.True(t, call.Running())
		s.put(t, "a", "1")
		require.NoError(t, call.Wait(t))
		require.Equal(t, 1, s.faults.Count(fault.Watch))
	})
}

func TestRetryIsNotWokenByWhatWasOnlyWritten(t *testing.T) {
	t.Parallel()
	s := newSTMFixture(t, server(t))
	// Between the read and the watch, so that the keys are compared when the watch begins.
	s.faults.Before(fault.Watch, 1, func() { s.put(t, "written", "outside") })
	runs := 0
	call := etcdtest.Go(func() error {
		_, err := concurrency.NewSTM(s.client, func(stm concurrency.STM) error {
			runs++
			stm.Put(s.key("written"), "here")
			if stm.Get(s.key("read")) == "" {
				stm.Retry()
			}
			return nil
		})
		return err
	})
	etcdtest.Eventually(t, func() bool { return s.faults.Count(fault.Txn) == 1 }, "the comparison")
	s.put(t, "read", "1")
	require.NoError(t, call.Wait(t))
	require.Equal(t, 2, runs)
	require.Equal(t, "here", s.value(t, "written"))
}

func TestRetryContinuesAfter(t *testing.T) {
	t.Parallel()
	wait := func(s *stmFixture) *etcdtest.Call {
		return s.waiting(func(stm concurrency.STM) string { return stm.Get(s.key("a")) })
	}
	t.Run("a watch that breaks, and comparisons without an answer", func(t *testing.T) {
		t.Parallel()
		s := newSTMFixture(t, server(t))
		gate := s.faults.BreakWatch(1, rpctypes.ErrNoLeader)
		call := wait(s)
		requireClosed(t, gate.Reached(), "the watch")
		s.put(t, "other", "x")
		s.faults.Reset()
		s.faults.LoseAnswers(fault.Txn, 2)
		gate.Open()
		etcdtest.Eventually(t, func() bool { return s.faults.Count(fault.Txn) >= 3 }, "the comparisons")
		require.True(t, call.Running())
		s.put(t, "a", "1")
		require.NoError(t, call.Wait(t))
	})
	t.Run("a compaction", func(t *testing.T) {
		t.Parallel()
		s := newSTMFixture(t, etcdtest.New(t))
		s.faults.CompactBeforeWatch(1, s.key("other"))
		call := wait(s)
		etcdtest.Eventually(t, func() bool { return s.faults.Count(fault.Txn) == 1 }, "the comparison")
		s.put(t, "a", "1")
		require.NoError(t, call.Wait(t))
	})
	t.Run("a lower limit of operations", func(t *testing.T) {
		t.Parallel()
		s := newSTMFixture(t, server(t))
		s.faults.Before(fault.Watch, 1, func() { s.put(t, "199", "1") })
		call := s.waiting(func(stm concurrency.STM) string {
			if stm.Get(s.keys(200)...); stm.Get(s.key("199")) == "" {
				return ""
			}
			stm.Put(s.key("done"), "")
			return ""
		}, concurrency.WithPrefetch(s.keys(200)...))
		etcdtest.Eventually(t, func() bool { return s.faults.Count(fault.Watch) >= 400 }, "the next wait")
		require.True(t, call.Running())
		s.client.Close()
		require.Equal(t, context.Canceled, call.Wait(t))
	})
	t.Run("no fault that stays", func(t *testing.T) {
		t.Parallel()
		s := newSTMFixture(t, server(t))
		s.faults.Before(fault.Watch, 1, func() { s.put(t, "other", "x") })
		s.faults.Refuse(fault.Txn, 1, codes.PermissionDenied, "etcdserver: permission denied")
		require.Equal(t, rpctypes.ErrPermissionDenied, wait(s).Wait(t))
	})
}

func TestRetryEnds(t *testing.T) {
	t.Parallel()
	t.Run("with the abort context", func(t *testing.T) {
		t.Parallel()
		s := newSTMFixture(t, server(t))
		ctx, cancel := context.WithCancel(t.Context())
		// Each may notice the end by its watch, by its comparison or by the context.
		const many = 8
		var calls []*etcdtest.Call
		for range many {
			calls = append(calls, s.waiting(func(stm concurrency.STM) string { return stm.Get(s.key("a")) },
				concurrency.WithAbortContext(ctx)))
		}
		s.blocked(t, many)
		cancel()
		for _, call := range calls {
			require.Equal(t, context.Canceled, call.Wait(t))
		}
		require.Nil(t, s.kv(t, "out"))
	})
	t.Run("with an error at ReadCommitted, and nothing is committed", func(t *testing.T) {
		t.Parallel()
		s, attempts := newSTMFixture(t, server(t)), 0
		resp, err := concurrency.NewSTM(s.client, func(stm concurrency.STM) error {
			attempts++
			stm.Put(s.key("out"), stm.Get(s.key("a")))
			stm.Retry()
			return nil
		}, concurrency.WithIsolation(concurrency.ReadCommitted))
		require.ErrorContains(t, err, "Retry waits for a change of what was read, of which ReadCommitted takes no notice")
		require.Nil(t, resp)
		require.Equal(t, 1, attempts)
		require.Zero(t, s.faults.Count(fault.Txn)+s.faults.Count(fault.Watch))
	})
	t.Run("no attempt that recovers it in a commit", func(t *testing.T) {
		t.Parallel()
		s := newSTMFixture(t, server(t))
		call := s.waiting(func(stm concurrency.STM) string {
			if stm.Get(s.key("a")) != "" {
				return "1"
			}
			func() {
				defer func() { require.NotNil(t, recover()) }()
				stm.Retry()
			}()
			return "recovered"
		})
		s.blocked(t, 1)
		s.put(t, "a", "1")
		require.NoError(t, call.Wait(t))
		require.Equal(t, "1", s.value(t, "out"))
	})
}

// attempts has f called after every attempt.
func attempts(f func(concurrency.Attempt)) concurrency.STMOption {
	return concurrency.WithSTMTrace(&concurrency.Trace{Attempt: f})
}

func TestAttempts(t *testing.T) {
	t.Parallel()
	for _, l := range levels {
		t.Run(l.name, func(t *testing.T) {
			t.Parallel()
			s, own := newSTMFixture(t, server(t)), errors.New("own")
			s.put(t, "a", "1", "r/1", "1", "r/2", "2")
			var met []concurrency.Attempt
			_, err := concurrency.NewSTM(s.client, func(stm concurrency.STM) error {
				n := len(met)
				stm.Get(s.key("a"))
				stm.Range(s.key("r/"), s.key("r0"))
				stm.Put(s.key("out"), "1")
				switch {
				case n == 0:
					s.put(t, "a", "2", "r/3", "3")
					s.del(t, "r/1")
				case n == 1 && l.checkReads:
					change := etcdtest.Go(func() error { s.blocked(t, 2); s.put(t, "a", "3"); return nil })
					t.Cleanup(func() { require.NoError(t, change.Wait(t)) })
					stm.Retry()
				case n == 2:
					return own
				}
				return nil
			}, concurrency.WithIsolation(l.level), attempts(func(a concurrency.Attempt) { met = append(met, a) }))
			for i, a := range met {
				require.Equal(t, i+1, a.Number)
			}
			last := met[len(met)-1]
			require.Equal(t, err, last.Err)
			if !l.checkReads {
				require.NoError(t, err)
				require.Len(t, met, 1)
				require.Positive(t, last.Reading)
				require.Positive(t, last.Committing)
				return
			}
			require.Same(t, own, err)
			require.Len(t, met, 3)
			require.Equal(t, concurrency.ErrConflict, met[0].Err)
			changed := []string{s.key("a"), s.key("r/1"), s.key("r/3")}
			if !l.snapshot {
				changed = []string{s.key("a"), "[" + s.key("r/") + ", " + s.key("r0") + ")"}
			}
			require.Equal(t, changed, met[0].Keys)
			require.Positive(t, met[0].Reading)
			require.Positive(t, met[0].Committing)
			require.Equal(t, concurrency.ErrBlocked, met[1].Err)
			require.Empty(t, met[1].Keys)
			require.Positive(t, met[2].Paused)
		})
	}
	t.Run("of a key that is only written", func(t *testing.T) {
		t.Parallel()
		s := newSTMFixture(t, server(t))
		var met []concurrency.Attempt
		s.run(t, func(stm concurrency.STM, attempt int) {
			stm.Get(s.key("a"))
			stm.Put(s.key("b"), "")
			if attempt == 1 {
				s.put(t, "b", "1")
			}
		}, attempts(func(a concurrency.Attempt) { met = append(met, a) }))
		require.Equal(t, []string{s.key("b")}, met[0].Keys)
		require.NoError(t, met[1].Err)
	})
}

func TestWithMaxAttempts(t *testing.T) {
	t.Parallel()
	for _, l := range levels[:3] {
		s, attempts := newSTMFixture(t, server(t)), 0
		_, err := concurrency.NewSTM(s.client, func(stm concurrency.STM) error {
			attempts++
			stm.Put(s.key("out"), stm.Get(s.key("a")))
			s.put(t, "a", "changed")
			return nil
		}, concurrency.WithIsolation(l.level), concurrency.WithMaxAttempts(3))
		require.ErrorIs(t, err, concurrency.ErrConflict)
		require.ErrorContains(t, err, "3 attempts, the last one over "+s.key("a"))
		require.Equal(t, 3, attempts)
		require.Nil(t, s.kv(t, "out"))
		s.run(t, func(stm concurrency.STM, attempt int) {
			if stm.Get(s.key("a")); attempt < 3 {
				s.put(t, "a", "changed")
			}
			stm.Put(s.key("out"), "")
		}, concurrency.WithIsolation(l.level), concurrency.WithMaxAttempts(3))
		require.NotNil(t, s.kv(t, "out"))
	}
}

// A transaction within a transaction is one of its own.
func TestTransactionsNest(t *testing.T) {
	t.Parallel()
	s := newSTMFixture(t, server(t))
	var inner []concurrency.Attempt
	outer := s.run(t, func(stm concurrency.STM, attempt int) {
		stm.Get(s.key("a"))
		stm.Put(s.key("b"), "outer")
		if attempt == 1 {
			_, err := concurrency.NewSTM(s.client, func(stm concurrency.STM) error {
				require.Empty(t, stm.Get(s.key("b")), "it does not see what the outer one writes")
				stm.Put(s.key("a"), "inner")
				return nil
			}, attempts(func(a concurrency.Attempt) { inner = append(inner, a) }))
			require.NoError(t, err)
		}
	})
	require.Equal(t, 2, outer, "it conflicts with the inner one")
	require.Len(t, inner, 1)
	_, err := concurrency.NewSTM(s.client, func(concurrency.STM) error {
		_, err := s.client.Put(t.Context(), s.key("c"), "")
		require.NoError(t, err)
		_, err = concurrency.NewSTM(s.client, func(stm concurrency.STM) error { stm.Put(s.key("d"), ""); return nil })
		require.NoError(t, err)
		return errOwn
	})
	require.Equal(t, errOwn, err)
	require.NotNil(t, s.kv(t, "d"), "it stays committed when the outer one fails")
}

// increment adds one to a number in the store.
func increment(s concurrency.STM, key string) {
	n, _ := strconv.Atoi(s.Get(key))
	s.Put(key, strconv.Itoa(n+1))
}

// It runs alone: beside other tests, a function may take longer than a commit.
func TestTransactionsOfOneClientTakeTurns(t *testing.T) {
	for _, l := range levels {
		if !l.checkReads {
			continue
		}
		t.Run(l.name, func(t *testing.T) {
			s := newSTMFixture(t, server(t))
			const workers, each = 6, 30
			var wg sync.WaitGroup
			for range workers {
				wg.Go(func() {
					for range each {
						_, err := concurrency.NewSTM(s.client, func(stm concurrency.STM) error {
							increment(stm, s.key("n"))
							return nil
						}, concurrency.WithIsolation(l.level))
						if err != nil {
							t.Error(err)
						}
					}
				})
			}
			wg.Wait()
			require.Equal(t, strconv.Itoa(workers*each), s.value(t, "n"))
			// One proposal each if all take turns, about five without.
			require.Less(t, s.faults.Count(fault.Txn), workers*each*3/2)
		})
	}
}

// hog starts a transaction that conflicts over a key, and whose function runs, in its second attempt, until
// leave is called.
func hog(t *testing.T, s *stmFixture, key string) (attempts *int, leave func()) {
	t.Helper()
	inside, out := make(chan struct{}), make(chan struct{})
	attempts = new(int)
	call := etcdtest.Go(func() error {
		_, err := concurrency.NewSTM(s.client, func(stm concurrency.STM) error {
			increment(stm, key)
			switch *attempts++; *attempts {
			case 1:
				_, err := s.outside.Put(t.Context(), key, "7")
				return err
			case 2:
				close(inside)
				<-out
			}
			return nil
		})
		return err
	})
	requireClosed(t, inside, "the second attempt did not begin")
	return attempts, func() {
		close(out)
		require.NoError(t, call.Wait(t))
	}
}

func TestARunningFunctionDelaysNoOtherTransaction(t *testing.T) {
	t.Parallel()
	for key, attempts := range map[string]int{
		"the same key": 3, // the others make it conflict
		"another key":  2,
	} {
		t.Run(key, func(t *testing.T) {
			t.Parallel()
			s := newSTMFixture(t, server(t))
			made, leave := hog(t, s, s.key("the same key"))
			for range 10 {
				s.run(t, func(stm concurrency.STM, _ int) { increment(stm, s.key(key)) })
			}
			leave()
			require.Equal(t, attempts, *made)
		})
	}
}

// What another transaction of the client has left is used without a call.
func TestATransactionUsesWhatTheOneBeforeHasLeft(t *testing.T) {
	t.Parallel()
	for _, l := range levels {
		if !l.checkReads {
			continue
		}
		s := newSTMFixture(t, server(t))
		made, leave := hog(t, s, s.key("n"))
		s.run(t, func(stm concurrency.STM, _ int) { increment(stm, s.key("n")) }, concurrency.WithIsolation(l.level))
		s.faults.Reset()
		leave()
		require.Equal(t, 3, *made)
		require.Equal(t, "Txn 1", s.faults.String(), "no read, and no commit that conflicts")
		require.Equal(t, "9", s.value(t, "n"))
	}
}

func TestAPanicDelaysNoOtherTransaction(t *testing.T) {
	t.Parallel()
	s := newSTMFixture(t, server(t))
	for range 3 {
		attempts := 0
		require.PanicsWithValue(t, "out", func() {
			concurrency.NewSTM(s.client, func(stm concurrency.STM) error {
				increment(stm, s.key("n"))
				if attempts++; attempts == 1 {
					_, err := s.outside.Put(t.Context(), s.key("n"), "7")
					return err
				}
				panic("out")
			})
		})
		require.Equal(t, 2, attempts)
	}
	// Nor does one in the client's own layers.
	_, leave := hog(t, s, s.key("n")) // keeps the queue
	s.faults.Before(fault.Txn, 1, func() { panic("in the client") })
	require.PanicsWithValue(t, "in the client", func() {
		concurrency.NewSTM(s.client, func(stm concurrency.STM) error { increment(stm, s.key("n")); return nil })
	})
	s.run(t, func(stm concurrency.STM, _ int) { increment(stm, s.key("n")) })
	leave()
}

// The commit of a transaction is not answered, because its member has stopped responding.
func TestACommitWithoutAnAnswerDelaysNoOtherTransaction(t *testing.T) {
	t.Parallel()
	s := newSTMFixture(t, server(t))
	_, leave := hog(t, s, s.key("n")) // a conflict over the key, for as long as this runs
	add := func(ctx context.Context) error {
		_, err := concurrency.NewSTM(s.client, func(stm concurrency.STM) error {
			increment(stm, s.key("n"))
			return nil
		}, concurrency.WithAbortContext(ctx))
		return err
	}
	silent := s.faults.Hold(fault.Txn, 1)
	ctx, cancel := context.WithCancel(t.Context())
	stuck := etcdtest.Go(func() error { return add(ctx) })
	requireClosed(t, silent.Reached(), "the commit")
	var others []*etcdtest.Call
	for range 3 {
		others = append(others, etcdtest.Go(func() error { return add(t.Context()) }))
	}
	for _, other := range others {
		require.NoError(t, other.Wait(t))
	}
	require.True(t, stuck.Running())
	cancel()
	require.ErrorIs(t, stuck.Wait(t), context.Canceled)
	silent.Open()
	leave()
}

// FuzzSTM runs random transactions on a real server and on a model of the store, with writes from outside
// during their attempts. These properties hold:
//
//  1. At levels with a snapshot, an attempt reads the state of the store at one moment: that of its first read or,
//     after a conflict, that of the conflict. At the other levels each key is as it was when it was read first.
//  2. Get, Lookup, Entry and ranges return what the attempt has written. Rev never does.
//  3. An attempt conflicts exactly when its level says so: if a key that it has read has changed, if one was created,
//     changed or deleted in a range that it has read or, at SerializableSnapshot, if a key that it only writes was put.
//  4. After a commit the store holds what it held before and what was written, at the revision of the response.
//  5. The response has one answer for each key written, in the order in which they were first written. That of a
//     read-only transaction has the revision of its first read, or of its last at ReadCommitted.
//  6. If a function returns an error, NewSTM returns it, and nothing is written.
//  7. A transaction costs one call for each Get or Rev of a key that is not known, one for each unknown part of a range,
//     and one for each commit. After a conflict, all keys are known that were read before.
//
// The input is a [program]. Every input is valid. The server is the test's own, so that revisions are
// predictable.
func FuzzSTM(f *testing.F) {
	cluster := etcdtest.New(f)
	client, outside := cluster.Client(f), cluster.Client(f)
	faults := counted(f, client)
	f.Add([]byte{3, 1, 11, 3, 3, 8, 171, 224})      // reads a key, deletes a range around it, and reads a range
	f.Add([]byte{3, 1, 11, 0x13, 4, 8, 13, 224, 8}) // reads a key that then changes, a range around it, and the key again
	random := rand.New(rand.NewPCG(1, 0))
	for range 10 {
		input := make([]byte, 300)
		for i := range input {
			input[i] = byte(random.Uint32())
		}
		f.Add(input)
	}
	var runs atomic.Int64
	f.Fuzz(func(t *testing.T, input []byte) {
		m := &model{
			prefix: fmt.Sprintf("%d/", runs.Add(1)), state: map[string]entry{},
			client: client, outside: outside, faults: faults,
		}
		m.begin(t)
		for p := program(input[:min(len(input), 300)]); len(p) > 0; {
			m.transaction(t, p.next())
			m.compare(t)
		}
	})
}

// program is the bytes of one input, from which transactions are taken:
//
//	header  bits 0-1: level, 2: prefetch key 0 and 1, 3: return an error,
//	        4-7: in how many attempts the outside interferes
//	length  of the steps to come, modulo 8
//	step    bits 0-2: what, 3-4: key, 5-6: another key, 7: of a range, from the one key to
//	        the other, or to the same if that comes before
//
// Bytes that are missing are zero.
type program []byte

func (p *program) byte() (b byte) {
	if len(*p) > 0 {
		b, *p = (*p)[0], (*p)[1:]
	}
	return b
}

// transaction is what one call of NewSTM is to do.
type transaction struct {
	level      int // index in levels
	prefetch   []string
	fails      bool
	interferes int // attempts
	steps      []step
}

type step struct {
	what       what
	ranged     bool
	key, other string
}

// last is the last key of the range.
func (s step) last() string { return max(s.key, s.other) }

// what a step does. Those from interferePut on are done from outside.
type what byte

const (
	get what = iota
	rev
	getBoth
	put
	del
	interferePut
	interfereDel
	interfereBoth // puts both keys, in one revision
)

func (p *program) next() transaction {
	header := p.byte()
	tx := transaction{level: int(header & 3), fails: header&8 != 0, interferes: int(header >> 4)}
	if header&4 != 0 {
		tx.prefetch = []string{"0", "1"}
	}
	for range p.byte() % 8 {
		b := p.byte()
		tx.steps = append(tx.steps, step{what(b & 7), b&128 != 0, fmt.Sprint(b >> 3 & 3), fmt.Sprint(b >> 5 & 3)})
	}
	return tx
}

// entry is a key in the model. The zero entry is a key that does not exist.
type entry struct {
	value string
	rev   int64 // of the last modification
}

// model is the part of the store under prefix, and the revision of all of it.
type model struct {
	prefix          string
	state           map[string]entry
	rev             int64
	writes          int // makes every value another
	client, outside *clientv3.Client
	faults          *fault.Faults
}

// begin learns the revision at which the program starts.
func (m *model) begin(t *testing.T) {
	resp, err := m.outside.Get(context.Background(), m.prefix)
	require.NoError(t, err)
	m.rev = resp.Header.Revision
}

// key is the key's name in the store.
func (m *model) key(k string) string { return m.prefix + k }

func (m *model) names(ks []string) []string {
	names := make([]string, len(ks))
	for i, k := range ks {
		names[i] = m.key(k)
	}
	return names
}

func (m *model) value() string {
	m.writes++
	return fmt.Sprintf("value %d", m.writes)
}

// apply carries out writes, of which empty values are deletions, in one revision.
func (m *model) apply(writes []entryOf) {
	changed := slices.ContainsFunc(writes, func(w entryOf) bool {
		return w.value != "" || m.state[w.key] != entry{}
	})
	if changed {
		m.rev++
	}
	for _, w := range writes {
		if w.value == "" {
			delete(m.state, w.key)
		} else {
			m.state[w.key] = entry{w.value, m.rev}
		}
	}
}

// entryOf is a write: a key and its new value, "" for none.
type entryOf struct {
	key, value string
	last       string // of a range that is deleted; "" for one key
}

// has reports whether the write is one of a key.
func (w entryOf) has(key string) bool { return w.key <= key && key <= max(w.key, w.last) }

// compare checks that the store is what the model says (property 4).
func (m *model) compare(t *testing.T) {
	t.Helper()
	resp, err := m.outside.Get(context.Background(), m.prefix, clientv3.WithPrefix())
	require.NoError(t, err)
	got := map[string]entry{}
	for _, kv := range resp.Kvs {
		got[string(kv.Key[len(m.prefix):])] = entry{string(kv.Value), kv.ModRevision}
	}
	require.Equal(t, m.state, got)
	require.Equal(t, m.rev, resp.Header.Revision)
}

// run is one attempt, as the model has it. What it knows of a snapshot is carried into the next attempt.
type run struct {
	*model
	tx    transaction
	reads map[string]entry
	wrote []entryOf // in the order of the first writing

	pin    map[string]entry // the snapshot; nil: nothing was read yet
	pinRev int64
	known  map[string]entry // what the conflict's answer held
	calls  *int

	ranges ranges
	single map[string]bool // keys that were read by themselves
}

// transaction runs one on the store and on the model, step by step.
func (m *model) transaction(t *testing.T, tx transaction) {
	calls, attempts := 0, 0
	var r *run
	m.faults.Reset()
	resp, err := concurrency.NewSTM(m.client, func(stm concurrency.STM) error {
		if attempts++; attempts > 1 {
			r.conflict(t)
		}
		last := r
		r = &run{model: m, tx: tx, reads: map[string]entry{}, single: map[string]bool{}, calls: &calls}
		if last != nil {
			r.pin, r.pinRev, r.known = last.pin, last.pinRev, last.known
			r.ranges.known = last.ranges.known
		}
		r.fetch(tx.prefetch)
		for _, s := range tx.steps {
			r.step(t, stm, s, attempts <= tx.interferes)
		}
		if tx.fails {
			return errOwn
		}
		return nil
	}, concurrency.WithIsolation(levels[tx.level].level), concurrency.WithPrefetch(m.names(tx.prefetch)...))
	if tx.fails {
		require.Same(t, errOwn, err)
		require.Nil(t, resp)
		require.Equal(t, 1, attempts)
	} else {
		require.NoError(t, err)
		r.commit(t, resp)
	}
	require.Equal(t, calls, m.faults.KV(), "calls: %v", m.faults)
}

// step does one thing on both.
func (r *run) step(t *testing.T, stm concurrency.STM, s step, interfere bool) {
	if s.ranged && s.what < interferePut {
		r.rangeStep(t, stm, s)
		return
	}
	switch s.what {
	case get:
		require.Equal(t, r.get(s.key), stm.Get(r.key(s.key)))
	case rev:
		r.fetch([]string{s.key})
		require.Equal(t, r.reads[s.key].rev, stm.Rev(r.key(s.key)))
	case getBoth:
		require.Equal(t, r.get(s.key, s.other), stm.Get(r.key(s.key), r.key(s.other)))
	case put:
		value := r.value()
		r.write(entryOf{key: s.key, value: value})
		stm.Put(r.key(s.key), value)
	case del:
		r.write(entryOf{key: s.key})
		stm.Del(r.key(s.key))
	default:
		if interfere {
			r.interfere(t, s)
		}
	}
}

// interfere writes from outside.
func (r *run) interfere(t *testing.T, s step) {
	writes := []entryOf{{key: s.key}}
	if s.what != interfereDel {
		writes[0].value = r.value()
	}
	if s.what == interfereBoth && s.other != s.key {
		writes = append(writes, entryOf{key: s.other, value: r.value()})
	}
	ops := make([]clientv3.Op, len(writes))
	for i, w := range writes {
		if w.value == "" {
			ops[i] = clientv3.OpDelete(r.key(w.key))
		} else {
			ops[i] = clientv3.OpPut(r.key(w.key), w.value)
		}
	}
	_, err := r.outside.Txn(context.Background()).Then(ops...).Commit()
	require.NoError(t, err)
	r.apply(writes)
}

func (r *run) get(keys ...string) string {
	w := r.written(keys[0])
	if w < 0 || len(keys) > 1 {
		r.fetch(keys)
	}
	if w >= 0 {
		return r.wrote[w].value
	}
	return r.reads[keys[0]].value
}

// written is the index of the write that counts for a key: its own, or that of a range.
func (r *run) written(key string) int {
	if i := slices.IndexFunc(r.wrote, func(w entryOf) bool { return w.key == key && w.last == "" }); i >= 0 {
		return i
	}
	return slices.IndexFunc(r.wrote, func(w entryOf) bool { return w.last != "" && w.has(key) })
}

func (r *run) write(w entryOf) {
	if i := r.written(w.key); i >= 0 && r.wrote[i].last == "" {
		r.wrote[i] = w
	} else {
		r.wrote = append(r.wrote, w)
	}
}

// fetch is where reads come from (properties 1 and 7).
func (r *run) fetch(keys []string) {
	call := false
	for _, key := range keys {
		if _, ok := r.reads[key]; ok {
			continue
		}
		r.single[key] = true
		if e, ok := r.known[key]; ok {
			r.reads[key] = e
			continue
		}
		if r.ranges.known[slot(key)] {
			r.reads[key] = r.pin[key]
			continue
		}
		if r.pin == nil || !levels[r.tx.level].snapshot {
			r.pin, r.pinRev = maps.Clone(r.state), r.rev
		}
		call = true
		r.reads[key] = r.state[key]
		if levels[r.tx.level].snapshot {
			r.reads[key] = r.pin[key]
		}
	}
	if call {
		*r.calls++
	}
}

// conflicts says whether the commit is refused (property 3).
func (r *run) conflicts() bool {
	for key, e := range r.reads {
		if levels[r.tx.level].checkReads && r.state[key].rev != e.rev {
			return true
		}
	}
	for _, w := range r.wrote {
		if r.nothing() || !levels[r.tx.level].checkBlind {
			continue
		}
		for key, e := range r.state {
			if _, read := r.reads[key]; w.has(key) && (!read || w.last != "") && e.rev > r.pinRev {
				return true
			}
		}
	}
	return false
}

// conflict checks that the attempt that has ended had to, and leaves what the next one starts with.
func (r *run) conflict(t *testing.T) {
	require.True(t, r.conflicts(), "another attempt for nothing")
	*r.calls++
	r.pin, r.known = nil, nil
	if levels[r.tx.level].snapshot {
		r.pin, r.pinRev, r.known = maps.Clone(r.state), r.rev, map[string]entry{}
		for key := range r.reads {
			if !r.ranges.read[slot(key)] {
				r.known[key] = r.state[key]
			}
		}
		r.ranges.carry(r.state)
	}
}

// commit checks the response and carries out the writes (properties 4 and 5).
func (r *run) commit(t *testing.T, resp *clientv3.TxnResponse) {
	require.True(t, resp.Succeeded)
	writes := r.spelled()
	require.Len(t, resp.Responses, len(writes))
	if l := levels[r.tx.level]; len(r.wrote) == 0 && !r.nothing() && (l.snapshot || !l.checkReads) {
		require.Equal(t, r.pinRev, resp.Header.Revision)
		return
	}
	require.False(t, r.conflicts(), "a conflict was missed")
	*r.calls++
	r.apply(r.effects())
	require.Equal(t, r.rev, resp.Header.Revision)
	for i, w := range writes {
		answer := resp.Responses[i]
		require.Equal(t, w.value == "", answer.GetResponseDeleteRange() != nil)
		require.Equal(t, w.value != "", answer.GetResponsePut() != nil)
	}
}

// For ranges, the model divides the store into slots: one for each of the four keys, and one for what lies
// between it and the next.

const slots = 8

// slot is that of a key.
func slot(key string) int {
	i, _ := strconv.Atoi(key)
	return 2 * i
}

// keyAt is the key of a slot, false if it is one between keys.
func keyAt(slot int) (key string, ok bool) { return strconv.Itoa(slot / 2), slot%2 == 0 }

// ranges are what an attempt has read in ranges.
type ranges struct {
	read  [slots]bool
	shown [slots]bool     // those that were read and held a key then
	asked map[int]request // by the first slot
	known [slots]bool     // by the conflict's answer
}

// request is a range up to before a slot, of so many keys at most, any number if that is 0.
type request struct{ end, limit int }

// rangeStep does one thing with a range on both.
func (r *run) rangeStep(t *testing.T, stm concurrency.STM, s step) {
	begin, end := r.key(s.key), r.key(s.last())+"\x00"
	switch s.what {
	case get:
		r.requireShown(t, r.scan(s.key, s.last(), 0), stm.Range(begin, end))
	case rev:
		r.requireShown(t, r.scan(s.key, s.last(), 1), stm.RangeN(begin, end, 1))
	case getBoth:
		value, found := stm.Lookup(r.key(s.key))
		want := r.get(s.key)
		require.Equal(t, want, value)
		require.Equal(t, want != "", found)
	case put:
		gone := entryOf{key: s.key, last: s.last()}
		r.wrote = slices.DeleteFunc(r.wrote, func(w entryOf) bool {
			return gone.has(w.key) && gone.has(max(w.key, w.last))
		})
		r.wrote = append(r.wrote, gone)
		stm.DelRange(begin, end)
	case del:
		kv := stm.Entry(r.key(s.key))
		require.Equal(t, r.get(s.key), string(kv.GetValue()))
		if r.written(s.key) < 0 {
			require.Equal(t, r.reads[s.key].rev, kv.GetModRevision())
		} else {
			require.Zero(t, kv.GetModRevision())
		}
	}
}

func (r *run) requireShown(t *testing.T, want []entryOf, got []*mvccpb.KeyValue) {
	var shown []entryOf
	for _, kv := range got {
		shown = append(shown, entryOf{key: string(kv.Key[len(r.prefix):]), value: string(kv.Value)})
	}
	require.Equal(t, want, shown)
}

// nothing reports whether the attempt has read nothing.
func (r *run) nothing() bool { return len(r.reads) == 0 && !slices.Contains(r.ranges.read[:], true) }

// cleared reports whether the attempt has deleted a slot with a range.
func (r *run) cleared(at int) bool {
	return slices.ContainsFunc(r.wrote, func(w entryOf) bool {
		return w.last != "" && slot(w.key) <= at && at <= slot(w.last)
	})
}

// scan reads a range, slot by slot, and returns the first n keys that it shows.
func (r *run) scan(first, last string, n int) (found []entryOf) {
	from, end := slot(first), slot(last)+1 // the slot behind the last key is not in it
	need := r.need(first, last, n)
	r.ask(from, request{end, need})
	for p, have := from, 0; p < end && (n == 0 || have < need); {
		q := p
		switch {
		case r.cleared(p):
			p++
			continue
		case r.ranges.read[p]:
			q++
		case r.ranges.known[p]:
			for q < end && r.ranges.known[q] && !r.ranges.read[q] && !r.cleared(q) {
				q++
			}
			r.take(p, r.limited(r.pin, p, q, need-have, n))
			continue
		default:
			for q < end && !r.ranges.read[q] && !r.cleared(q) {
				q++
			}
			if r.pin == nil || !levels[r.tx.level].snapshot {
				r.pin, r.pinRev = maps.Clone(r.state), r.rev
			}
			*r.calls++
			r.take(p, r.limited(r.pin, p, q, need-have, n))
			continue
		}
		if r.ranges.shown[p] {
			have++
		}
		p = q
	}
	return r.visible(first, last, n)
}

// need is how many keys of the store have to be known for n to be left.
func (r *run) need(first, last string, n int) int {
	if n == 0 {
		return 0
	}
	in := entryOf{key: first, last: last}
	for _, w := range r.wrote {
		if w.last == "" && w.value == "" && in.has(w.key) {
			n++
		}
	}
	if !levels[r.tx.level].snapshot {
		for key, e := range r.reads {
			if r.single[key] && in.has(key) && e.rev == 0 {
				n++
			}
		}
	}
	return n
}

// limited is the end of the slots from p to before q that hold no more than limit keys.
func (r *run) limited(state map[string]entry, p, q, limit, n int) int {
	count := 0
	for i := p; i < q; i++ {
		if key, ok := keyAt(i); ok && state[key].rev != 0 {
			if count++; n > 0 && count > limit {
				return r.afterKey(state, p, limit)
			}
		}
	}
	return q
}

// afterKey is the slot behind the n-th key from p on.
func (r *run) afterKey(state map[string]entry, p, n int) int {
	for i := p; ; i++ {
		if key, ok := keyAt(i); ok && state[key].rev != 0 {
			if n--; n == 0 {
				return i + 1
			}
		}
	}
}

// take reads the slots from p to before q at the pin.
func (r *run) take(p, q int) {
	for i := p; i < q; i++ {
		r.ranges.read[i] = true
		key, ok := keyAt(i)
		if !ok {
			continue
		}
		r.ranges.shown[i] = r.pin[key].rev != 0
		if _, read := r.reads[key]; !read {
			r.reads[key] = r.pin[key]
		}
	}
}

// visible are the first n keys of a range with the attempt's own writes.
func (r *run) visible(first, last string, n int) (found []entryOf) {
	for i := slot(first); i <= slot(last) && (n == 0 || len(found) < n); i += 2 {
		key, _ := keyAt(i)
		value := r.reads[key].value
		if w := r.written(key); w >= 0 {
			value = r.wrote[w].value
		}
		if value != "" {
			found = append(found, entryOf{key: key, value: value})
		}
	}
	return found
}

func (r *run) ask(from int, q request) {
	if r.ranges.asked == nil {
		r.ranges.asked = map[int]request{}
	}
	if before, ok := r.ranges.asked[from]; ok {
		q.end = max(q.end, before.end)
		if q.limit == 0 || before.limit == 0 {
			q.limit = 0
		} else {
			q.limit = max(q.limit, before.limit)
		}
	}
	r.ranges.asked[from] = q
}

// carry leaves to the next attempt what a conflict's answer says of the ranges that were asked for.
func (g *ranges) carry(state map[string]entry) {
	var known [slots]bool
	for from, q := range g.asked {
		r := run{}
		for i := from; i < r.limited(state, from, q.end, q.limit, q.limit); i++ {
			known[i] = true
		}
	}
	g.known = known
}

// spelled are the writes as they are sent: a range without the keys that are written by themselves.
func (r *run) spelled() (writes []entryOf) {
	for _, w := range r.wrote {
		if w.last == "" {
			writes = append(writes, w)
			continue
		}
		parts := 1
		for _, single := range r.wrote {
			if single.last != "" || !w.has(single.key) {
				continue
			}
			if parts++; single.key == w.key {
				parts-- // nothing lies before it
			}
			if single.key == w.last {
				parts-- // nothing lies behind it
			}
		}
		for range parts {
			writes = append(writes, entryOf{key: w.key})
		}
	}
	return writes
}

// effects are the writes key by key.
func (r *run) effects() (writes []entryOf) {
	for i := range slots / 2 {
		key := fmt.Sprint(i)
		if w := r.written(key); w >= 0 {
			writes = append(writes, entryOf{key: key, value: r.wrote[w].value})
		}
	}
	return writes
}

// A transaction reads and writes a key without conflicts.
func BenchmarkSTM(b *testing.B) {
	compare(b, func(b *testing.B, client *clientv3.Client, name string) func(context.Context) error {
		return func(ctx context.Context) error {
			_, err := concurrency.NewSTM(client, func(s concurrency.STM) error {
				s.Put(name, s.Get(name))
				return nil
			}, concurrency.WithAbortContext(ctx))
			return err
		}
	}, func(b *testing.B, client *clientv3.Client, name string) func(context.Context) error {
		return func(ctx context.Context) error {
			_, err := upstream.NewSTM(client, func(s upstream.STM) error {
				s.Put(name, s.Get(name))
				return nil
			}, upstream.WithAbortContext(ctx))
			return err
		}
	})
}

// exists is a guard like those of IsOwner and IsLeader.
func (s *stmFixture) exists(k string) clientv3.Cmp {
	return clientv3.Compare(clientv3.CreateRevision(s.key(k)), "!=", 0)
}

func TestWithGuardThatHolds(t *testing.T) {
	t.Parallel()
	for _, l := range levels {
		s, level := newSTMFixture(t, server(t)), concurrency.WithIsolation(l.level)
		s.put(t, "guard", "g", "x", "0")
		guards := concurrency.WithGuard(s.exists("guard"), s.exists("x"))
		attempts := s.run(t, func(stm concurrency.STM, attempt int) {
			stm.Put(s.key("z"), stm.Get(s.key("x")))
			if attempt == 1 {
				s.put(t, "x", "1", "guard", "changed")
			}
		}, level, guards)
		require.Equal(t, l.checkReads, attempts == 2, "a conflict is no failed guard")
		require.Equal(t, strconv.Itoa(attempts-1), s.value(t, "z"))
		s.faults.Reset()
		s.run(t, func(stm concurrency.STM, _ int) { stm.Get(s.key("x")) }, level, guards)
		require.Equal(t, "Get 1, Txn 1", s.faults.String(), "a call checks the guards of a transaction that only reads")
	}
}

func TestWithGuardThatFails(t *testing.T) {
	t.Parallel()
	for _, l := range levels {
		t.Run(l.name, func(t *testing.T) {
			t.Parallel()
			s := newSTMFixture(t, server(t))
			update := func(stm concurrency.STM) { stm.Put(s.key("z"), stm.Get(s.key("x"))) }
			for name, apply := range map[string]func(stm concurrency.STM, attempt int){
				"an update":          func(stm concurrency.STM, _ int) { update(stm); s.del(t, "guard") },
				"a blind write":      func(stm concurrency.STM, _ int) { stm.Put(s.key("z"), "1"); s.del(t, "guard") },
				"a read":             func(stm concurrency.STM, _ int) { stm.Get(s.key("x")); s.del(t, "guard") },
				"nothing":            func(concurrency.STM, int) { s.del(t, "guard") },
				"a conflict, too":    func(stm concurrency.STM, _ int) { update(stm); s.put(t, "x", "1"); s.del(t, "guard") },
				"a write to its key": func(stm concurrency.STM, _ int) { stm.Put(s.key("guard"), ""); s.del(t, "guard") },
				"the second attempt": func(stm concurrency.STM, attempt int) {
					if update(stm); attempt == 1 {
						s.put(t, "x", "1")
					}
					if attempt == 2 || !l.checkReads {
						s.del(t, "guard")
					}
				},
			} {
				s.put(t, "x", "0", "guard", "g")
				s.faults.Reset()
				attempts := 0
				resp, err := concurrency.NewSTM(s.client, func(stm concurrency.STM) error {
					attempts++
					apply(stm, attempts)
					return nil
				}, concurrency.WithIsolation(l.level), concurrency.WithGuard(s.exists("x")), concurrency.WithGuard(s.exists("guard")))
				require.Equal(t, concurrency.ErrGuardFailed, err, name)
				require.Nil(t, resp)
				require.Equal(t, name == "the second attempt" && l.checkReads, attempts == 2, name)
				require.Equal(t, attempts, s.faults.Count(fault.Txn), name)
				require.Nil(t, s.kv(t, "z"))
				require.Nil(t, s.kv(t, "guard"))
			}
		})
	}
}

// The servers count guards twice: beside the other comparisons, and where they are compared by themselves. What
// WithMaxTxnOps refuses is never sent, and what it lets pass is never refused by the servers.
func TestWithGuardCountsInTheLimit(t *testing.T) {
	t.Parallel()
	for _, l := range levels {
		s := newSTMFixture(t, server(t))
		for _, size := range []struct{ reads, writes, guards int }{
			{126, 1, 1}, {127, 1, 1}, {128, 1, 1}, {0, 127, 1}, {0, 128, 1}, {0, 1, 64}, {0, 1, 65}, {0, 1, 129}, {30, 1, 49}, {30, 1, 50},
		} {
			attempts := 0
			_, err := concurrency.NewSTM(s.client, func(stm concurrency.STM) error {
				if attempts++; size.reads > 0 {
					stm.Get(s.keys(size.reads)...)
				}
				if size.reads > 0 && attempts == 1 {
					s.put(t, "0", "a conflict")
				}
				s.faults.Reset()
				return write(s.keys(size.writes))(stm)
			}, concurrency.WithIsolation(l.level), concurrency.WithMaxTxnOps(128),
				concurrency.WithGuard(slices.Repeat([]clientv3.Cmp{clientv3.Compare(clientv3.CreateRevision("none"), "=", 0)}, size.guards)...))
			if err == nil {
				continue
			}
			require.ErrorContains(t, err, "the limit of 128 that WithMaxTxnOps has set", "%+v", size)
			require.Zero(t, s.faults.KV(), "it was sent: %+v", size)
			require.False(t, size.reads+2*size.guards <= 128 && size.writes+size.guards <= 128, "refused: %+v", size)
		}
	}
}
