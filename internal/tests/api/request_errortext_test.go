package api_test

import (
	"context"
	"errors"
	"net"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
)

// stepError panics if it is a nil pointer, which a function with the result *stepError returns for success.
type stepError struct{ step string }

func (e *stepError) Error() string { return e.step + " has failed" }

// forgedLine would add a line to a log, and change the color of a terminal.
const forgedLine = "forged\r\nline\x1b[31m\u2028\x9b"

func requireOneLine(tb testing.TB, err error) {
	tb.Helper()
	require.ErrorContains(tb, err, "forged")
	for _, r := range err.Error() {
		require.True(tb, strconv.IsPrint(r) && r != '\uFFFD', "%q", err)
	}
}

func TestErrorText_OfTheWork(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		result error
		check  func(testing.TB, error)
	}{
		"nil pointer":        {(*stepError)(nil), func(tb testing.TB, err error) { require.ErrorContains(tb, err, "<nil>") }},
		"control characters": {&stepError{forgedLine}, requireOneLine},
	} {
		t.Run(name+"/after a loss", func(t *testing.T) {
			eachLock(t, allKinds, func(t *testing.T, l *lockTest, h holder) {
				err := h.during(t.Context(), func(ctx context.Context) error {
					l.delete(t, h.Key())
					<-ctx.Done()
					return c.result
				})
				require.ErrorIs(t, err, c.result)
				c.check(t, err)
			})
		})

		t.Run(name+"/in the health of RunLeader", func(t *testing.T) {
			virtualLockTest(t, func(t *testing.T, l *lockTest) {
				ctx, stop := context.WithCancel(t.Context())
				var status concurrency.LeaderStatus
				var health error
				work := func(context.Context) error { return c.result }
				_ = concurrency.RunLeader(ctx, l.client, l.name, "a", work, concurrency.WithStatus(&status),
					concurrency.WithRestart(func(error) {
						health = status.Health()
						stop()
					}))
				c.check(t, health)
			})
		})
	}
}

// These look for a gRPC status in the result of work that was interrupted.
func TestErrorText_NilPointerAtShutdown(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		var result *stepError
		shutDown := func(run func(context.Context, func(context.Context) error) error) error {
			ctx, stop := context.WithCancel(t.Context())
			return run(ctx, func(context.Context) error {
				stop()
				return result
			})
		}

		require.ErrorIs(t, shutDown(leadershipOf(l.session, l.name).during), result)
		require.ErrorIs(t, shutDown(func(ctx context.Context, work func(context.Context) error) error {
			return concurrency.RunLeader(ctx, l.client, l.name, "a", work)
		}), result)
	})
}

func TestErrorText_OfAFailedDial(t *testing.T) {
	t.Parallel()
	inVirtualTime(t, func(t *testing.T) {
		cfg := etcdtest.ClientConfig("etcd.test:2379", "etcd.test:2380\u2028")
		cfg.DialOptions = append(cfg.DialOptions, grpc.WithContextDialer(func(context.Context, string) (net.Conn, error) {
			return nil, errors.New(forgedLine)
		}))
		c, err := clientv3.New(cfg)
		require.NoError(t, err)
		defer c.Close()

		r := &record{}
		requireOneLine(t, whyNewSessionWaits(t, c, r.option(), concurrency.WithTTL(shortTTL)))

		locks := concurrency.NewLocks(c, r.option())
		defer locks.Close(t.Context())
		_, err = locks.Acquire(t.Context(), "lock", concurrency.MaxWait(2*time.Minute))
		requireOneLine(t, err)
		requireOneLine(t, locks.Health())
		for _, failed := range r.of("OpenFailed") {
			requireOneLine(t, failed.session.Err)
		}
	})
}

func TestErrorText_OfAGateway(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		l.faults.Refuse(fault.Txn, 1, codes.Unavailable, forgedLine)
		_, err := concurrency.NewSTM(l.client, func(stm concurrency.STM) error {
			stm.Put("key", "value")
			return nil
		})
		require.ErrorIs(t, err, concurrency.ErrCommitUnknown)
		requireOneLine(t, err)

		locks := concurrency.NewLocks(l.client)
		defer locks.Close(t.Context())
		l.faults.Refuse(fault.Txn, 1, codes.PermissionDenied, forgedLine)
		_, err = locks.Acquire(t.Context(), l.name)
		requireOneLine(t, err)
	})
}
