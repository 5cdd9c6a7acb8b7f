package api_test

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"example.com/etcd/concurrency"
)

func TestLogTrace(t *testing.T) {
	t.Parallel()
	var out bytes.Buffer
	trace := concurrency.LogTrace(slog.New(slog.NewTextHandler(&out, &slog.HandlerOptions{
		Level: slog.LevelDebug,
		ReplaceAttr: func(_ []string, a slog.Attr) slog.Attr {
			if a.Key == slog.TimeKey {
				return slog.Attr{}
			}
			return a
		},
	})))
	ctx := context.Background()
	lock := concurrency.LineEvent{Ctx: ctx, Name: "a", Key: "a/1f", Token: 7}
	with := func(change func(*concurrency.LineEvent)) concurrency.LineEvent {
		e := lock
		change(&e)
		return e
	}
	session := concurrency.SessionEvent{Lease: 0x1f, Left: time.Second, RoundTrip: time.Millisecond}
	lost, closed := session, session
	lost.Err, closed.Err = concurrency.ErrDeadline, context.Canceled
	for _, c := range []struct {
		log  func()
		want string
	}{
		{
			func() { trace.Joined(with(func(e *concurrency.LineEvent) { e.Position, e.Ahead = 2, "a/2f" })) },
			`DEBUG msg="lock queue joined" name=a key=a/1f token=7 position=2 ahead=a/2f`,
		},
		{
			func() { trace.Requested(concurrency.LineEvent{Ctx: ctx, Name: "a\xff", Election: true}) },
			`DEBUG msg="lock requested" name=a\xff election=true`,
		},
		{func() { trace.Reacquired(lock) }, `DEBUG msg="lock already held" name=a key=a/1f token=7`},
		{func() { trace.Opened(session) }, `INFO msg="session opened" left=1s lease=1f`},
		{func() { trace.OpenFailed(closed) }, `WARN msg="session not opened" err="context canceled"`},
		{func() { trace.Waiting(lock) }, `DEBUG msg="waiting for lock" name=a key=a/1f token=7`},
		{
			func() { trace.Acquired(with(func(e *concurrency.LineEvent) { e.Waited = time.Second })) },
			`INFO msg="lock acquired" name=a key=a/1f token=7 waited=1s`,
		},
		{
			func() {
				trace.GaveUp(with(func(e *concurrency.LineEvent) { e.Token, e.Err = 0, concurrency.ErrLocked }))
			},
			`INFO msg="lock not acquired" name=a key=a/1f err="mutex: Locked by another session"`,
		},
		{
			func() { trace.Released(with(func(e *concurrency.LineEvent) { e.Held = time.Minute })) },
			`INFO msg="lock released" name=a key=a/1f token=7 held=1m0s`,
		},
		{
			func() { trace.Released(with(func(e *concurrency.LineEvent) { e.Err = context.Canceled })) },
			`WARN msg="lock release not confirmed" name=a key=a/1f token=7 err="context canceled"`,
		},
		{
			func() { trace.Lost(with(func(e *concurrency.LineEvent) { e.Err = concurrency.ErrKeyDeleted })) },
			`ERROR msg="lock lost" name=a key=a/1f token=7 err="its key was deleted"`,
		},
		{
			func() { trace.Lost(with(func(e *concurrency.LineEvent) { e.Err = concurrency.ErrClientClosed })) },
			`INFO msg="lock lost" name=a key=a/1f token=7 err="context canceled: the client was closed"`,
		},
		{
			func() {
				trace.Finished(lock)
				trace.Finished(with(func(e *concurrency.LineEvent) { e.Held = time.Minute }))
			},
			`INFO msg="lost lock no longer blocks" name=a key=a/1f token=7 held=1m0s`,
		},
		{
			func() { trace.Finished(concurrency.LineEvent{Ctx: ctx, Name: "a", Election: true}) },
			`DEBUG msg="election left" name=a election=true`,
		},
		{
			func() {
				trace.Finished(concurrency.LineEvent{Ctx: ctx, Name: "a", Election: true, Err: errors.New("down")})
			},
			`ERROR msg="election left after a failure" name=a election=true err=down`,
		},
		{func() { trace.LeftBehind(lock) }, `WARN msg="key left in lock queue" name=a key=a/1f token=7`},
		{func() { trace.CleanedUp(lock) }, `INFO msg="key deleted from lock queue" name=a key=a/1f token=7`},
		{func() { trace.Renewed(session) }, `DEBUG msg="lease renewed" took=1ms left=1s lease=1f`},
		{func() { trace.RenewalFailed(closed) }, `WARN msg="lease not renewed" left=1s err="context canceled" lease=1f`},
		{
			func() { trace.Ended(lost) },
			`ERROR msg="session ended" err="mutex: session is expired: no renewal was answered before the deadline" lease=1f`,
		},
		{func() { trace.Ended(closed) }, `INFO msg="session ended" err="context canceled" lease=1f`},
		{
			func() { trace.Repeated(concurrency.CallEvent{Ctx: ctx, Err: context.Canceled}) },
			`WARN msg="call to etcd repeated" err="context canceled"`,
		},
		{
			func() { trace.Repeated(concurrency.CallEvent{Ctx: ctx, Lease: 0x1f, Err: context.Canceled}) },
			`WARN msg="call to etcd repeated" err="context canceled" lease=1f`,
		},
		{func() { trace.Attempt(concurrency.Attempt{Ctx: ctx, Number: 2}) }, `DEBUG msg="transaction attempted" number=2`},
		{
			func() {
				trace.Attempt(concurrency.Attempt{Ctx: ctx, Number: 1, Keys: []string{"k"}, Err: context.Canceled})
			},
			`DEBUG msg="transaction attempted" number=1 keys=[k] err="context canceled"`,
		},
	} {
		out.Reset()
		c.log()
		require.Equal(t, "level="+c.want, strings.TrimSpace(out.String()))
	}
	require.PanicsWithValue(t, "concurrency: LogTrace: nil logger", func() { concurrency.LogTrace(nil) })
}

func TestLogTrace_FailedAcquisitions(t *testing.T) {
	t.Parallel()
	for level, errs := range map[string][]error{
		"INFO": {concurrency.ErrLocked, concurrency.ErrClosed, concurrency.ErrSessionExpired, rpctypes.ErrLeaseNotFound, context.Canceled, context.DeadlineExceeded},
		"WARN": {rpctypes.ErrNoSpace, rpctypes.ErrPermissionDenied, errors.Join(context.DeadlineExceeded, concurrency.ErrUnavailable)},
	} {
		for _, err := range errs {
			var out bytes.Buffer
			concurrency.LogTrace(slog.New(slog.NewTextHandler(&out, nil))).GaveUp(concurrency.LineEvent{Ctx: t.Context(), Err: err})
			require.Contains(t, out.String(), "level="+level)
		}
	}
}
