package txn

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	v3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/retry"
)

// silent is a KV behind which a member has stopped responding: only every third call is answered.
type silent struct {
	present

	calls atomic.Int64
}

func (s *silent) Get(ctx context.Context, key string, opts ...v3.OpOption) (*v3.GetResponse, error) {
	if s.calls.Add(1)%3 != 0 {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	return s.present.Get(ctx, key, opts...)
}

func run(t *testing.T, kv v3.KV, failoverTimeout time.Duration, apply func(*Attempt) error) error {
	client := v3.NewCtxClient(t.Context())
	client.KV = kv
	_, err := Run(client, apply, Options{
		Level: Serializable, Ctx: t.Context(), FailoverTimeout: failoverTimeout, Conn: retry.NewClient(client), Contention: &Contention{},
	})
	return err
}

func TestReadsDontWaitForASilentMember(t *testing.T) {
	for _, failoverTimeout := range []time.Duration{3 * time.Second, time.Hour} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			require.NoError(t, run(t, &silent{}, failoverTimeout, func(a *Attempt) error {
				require.Equal(t, "new", a.Get("a"))
				return nil
			}))
			require.LessOrEqual(t, time.Since(began), min(failoverTimeout, maxFailoverTimeout)/3)
		})
	}
}

// refused is a KV whose servers refuse every request.
type refused struct {
	v3.KV
	err error
}

func (r refused) Get(context.Context, string, ...v3.OpOption) (*v3.GetResponse, error) {
	return nil, r.err
}

// A read that requires no leader would wait for one, so such refusals are retried for longer.
func TestReadsGiveUp(t *testing.T) {
	for refusal, seconds := range map[error]float64{rpctypes.ErrLeaderChanged: 10, rpctypes.ErrNoLeader: 110} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			err := run(t, refused{err: refusal}, time.Hour, func(a *Attempt) error {
				a.Get("a")
				return errors.New("Get has returned")
			})
			require.Equal(t, refusal, err)
			require.InEpsilon(t, seconds, time.Since(began).Seconds(), 0.3)
		})
	}
}
