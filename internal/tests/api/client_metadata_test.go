package api_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/metadata"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
)

func TestMetadata_ThatCannotBeSent(t *testing.T) {
	t.Parallel()
	c := client(t)
	s, locks := session(t, c), concurrency.NewLocks(c)
	t.Cleanup(func() { locks.Close(context.Background()) })
	invalid := metadata.AppendToOutgoingContext(t.Context(), "x-city", "Zürich")
	nothing := func(context.Context) error { return nil }
	held := func(context.Context, *concurrency.Held) error { return nil }
	for what, call := range map[string]func(ctx context.Context, name string) error{
		"Mutex": func(ctx context.Context, name string) error { return concurrency.NewMutex(s, name).Do(ctx, nothing) },
		"LocalMutex": func(ctx context.Context, name string) error {
			return concurrency.NewLocalMutex(s, name).Do(ctx, nothing)
		},
		"Election": func(ctx context.Context, name string) error {
			return concurrency.NewElection(s, name).Lead(ctx, "", nothing)
		},
		"Locks":   func(ctx context.Context, name string) error { return locks.Do(ctx, name, held) },
		"Barrier": func(ctx context.Context, name string) error { return concurrency.NewBarrier(c, name).Wait(ctx) },
		"Inspect": func(ctx context.Context, name string) error {
			_, err := concurrency.Inspect(ctx, c, name)
			return err
		},
		"NewSession": func(ctx context.Context, _ string) error {
			s, err := concurrency.NewSession(c, concurrency.WithContext(ctx))
			if err != nil {
				return err
			}
			return s.Close()
		},
		"NewSTM": func(ctx context.Context, name string) error {
			_, err := concurrency.NewSTM(c, func(s concurrency.STM) error { s.Del(name); return nil }, concurrency.WithAbortContext(ctx))
			return err
		},
	} {
		name := prefix(t)
		err := etcdtest.Go(func() error { return call(invalid, name) }).Wait(t)
		require.ErrorContains(t, err, `header key "x-city"`, what)
		require.NotErrorIs(t, err, concurrency.ErrCommitUnknown, what)
		require.NoError(t, etcdtest.Go(func() error { return call(t.Context(), name) }).Wait(t), what)
	}

	// A release with such metadata leaves no key.
	name := prefix(t)
	m := concurrency.NewMutex(s, name)
	require.NoError(t, m.Lock(t.Context()))
	require.ErrorContains(t, m.Unlock(invalid), `header key "x-city"`)
	etcdtest.WaitKeys(t, c, name+"/", 0)
	h, err := locks.Acquire(t.Context(), name)
	require.NoError(t, err)
	require.NoError(t, h.Release(invalid))
	etcdtest.WaitKeys(t, c, name+"/", 0)
}
