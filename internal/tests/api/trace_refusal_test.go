package api_test

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// eachDeniedHolder runs a test for each kind. deny refuses the client's requests for long enough to include an audit.
func eachDeniedHolder(t *testing.T, kinds []lockKind, test func(t *testing.T, h holder, r *record, deny func())) {
	t.Parallel()
	for _, kind := range kinds {
		t.Run(kind.name, func(t *testing.T) {
			virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
				t, r := b.T(), &record{}
				c, _, refusing := behindRefusingGateway(b, rpctypes.ErrGRPCPermissionDenied)
				_, h := kind.open(t, c, "lock", r.option(), concurrency.WithTTL(10))
				test(t, h, r, func() {
					refusing.Store(true)
					time.Sleep(10 * time.Second)
					refusing.Store(false)
				})
			})
		})
	}
}

func TestTrace_RefusedReadIsALoss(t *testing.T) {
	kinds := kindsNamed("Mutex", "Election", "LocalMutex", "MultiMutex", "Locks")
	eachDeniedHolder(t, kinds, func(t *testing.T, h holder, r *record, deny func()) {
		err := h.during(t.Context(), func(ctx context.Context) error {
			deny()
			require.Len(t, r.of("Lost"), 1, "while the work is still running")
			return ctx.Err()
		})

		require.ErrorIs(t, err, rpctypes.ErrPermissionDenied)
		require.Len(t, r.of("Lost"), 1)
		require.ErrorIs(t, r.of("Lost")[0].line.Err, rpctypes.ErrPermissionDenied)
		require.Empty(t, r.of("Released"))
	})
}

func TestTrace_AcquiringAgainAfterARefusedRead(t *testing.T) {
	eachDeniedHolder(t, kindsNamed("Mutex", "Election"), func(t *testing.T, h holder, r *record, deny func()) {
		require.NoError(t, h.take(t.Context()))
		first := h.Ctx()
		deny()
		require.ErrorIs(t, context.Cause(first), rpctypes.ErrPermissionDenied)

		require.NoError(t, h.take(t.Context()))
		require.NoError(t, context.Cause(h.Ctx()))
		require.NoError(t, h.giveBack(t.Context()))
		require.Len(t, r.of("Acquired"), 2)
		require.Len(t, r.of("Lost"), 1)
		require.Len(t, r.of("Released"), 1)
	})
}

func TestTrace_RefusedReadSparesOtherHolds(t *testing.T) {
	eachDeniedHolder(t, kindsNamed("Election"), func(t *testing.T, h holder, r *record, deny func()) {
		require.NoError(t, h.take(t.Context()))
		second := concurrency.NewElection(h.accessors.(*concurrency.Election).Session(), "lock")
		err := second.Lead(t.Context(), "", func(context.Context) error {
			deny()
			return nil
		})
		require.ErrorIs(t, err, rpctypes.ErrPermissionDenied)

		require.NoError(t, h.giveBack(t.Context()))
		require.Len(t, r.of("Lost"), 1)
		require.Len(t, r.of("Released"), 1)
	})
}

func TestLogTrace_RefusedReadIsAnError(t *testing.T) {
	t.Parallel()
	for _, refusal := range []error{rpctypes.ErrPermissionDenied, errRateLimit, errors.New("of a wrapper")} {
		var out strings.Builder
		concurrency.LogTrace(slog.New(slog.NewTextHandler(&out, nil))).Lost(concurrency.LineEvent{Ctx: t.Context(), Err: refusal})
		require.Contains(t, out.String(), `level=ERROR msg="lock lost"`)
	}
}
