package bench

import (
	"context"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	upstream "go.etcd.io/etcd/client/v3/concurrency"
	recipe "go.etcd.io/etcd/client/v3/experimental/recipes"

	"example.com/etcd/concurrency"
)

// library is upstream's package or this one. Unlike internal/tests/library, it uses only the API of
// the release, so that the benchmarks can compare a change with that.
type library struct {
	name      string
	open      func(*clientv3.Client) (session, error)
	transact  func(*clientv3.Client, func(stm)) error
	errLocked error
}

type session struct {
	mutex    func(name string) mutex
	election func(name string) election
	barrier  func(ctx context.Context, name string, n int) (enter, leave func() error)
	close    func() error
}

type mutex interface {
	Lock(context.Context) error
	TryLock(context.Context) error
	Unlock(context.Context) error
}

type election interface {
	Campaign(context.Context, string) error
	Resign(context.Context) error
}

type stm interface {
	Get(keys ...string) string
	Put(key, value string, opts ...clientv3.OpOption)
}

func (l library) String() string { return l.name }

func (l library) session(b *testing.B, client *clientv3.Client) session {
	s, err := l.open(client)
	require.NoError(b, err)
	b.Cleanup(func() { require.NoError(b, s.close()) })
	return s
}

var libraries = []library{theirs, ours}

var theirs = library{
	name: "upstream",
	open: func(client *clientv3.Client) (session, error) {
		s, err := upstream.NewSession(client)
		return session{
			mutex:    func(name string) mutex { return upstream.NewMutex(s, name) },
			election: func(name string) election { return upstream.NewElection(s, name) },
			barrier: func(_ context.Context, name string, n int) (enter, leave func() error) {
				d := recipe.NewDoubleBarrier(s, name, n)
				return d.Enter, d.Leave
			},
			close: s.Close,
		}, err
	},
	transact: func(client *clientv3.Client, f func(stm)) error {
		for {
			// Upstream fails if a later read reaches a member that lags, so a program has to try again.
			_, err := upstream.NewSTM(client, func(s upstream.STM) error { f(s); return nil })
			if !errors.Is(err, rpctypes.ErrFutureRev) {
				return err
			}
		}
	},
	errLocked: upstream.ErrLocked,
}

var ours = library{
	name: "here",
	open: func(client *clientv3.Client) (session, error) {
		s, err := concurrency.NewSession(client)
		return session{
			mutex:    func(name string) mutex { return concurrency.NewMutex(s, name) },
			election: func(name string) election { return concurrency.NewElection(s, name) },
			barrier: func(ctx context.Context, name string, n int) (enter, leave func() error) {
				d := concurrency.NewDoubleBarrier(s, name, n)
				return func() error { return d.Enter(ctx) }, func() error { return d.Leave(ctx) }
			},
			close: s.Close,
		}, err
	},
	transact: func(client *clientv3.Client, f func(stm)) error {
		_, err := concurrency.NewSTM(client, func(s concurrency.STM) error { f(s); return nil })
		return err
	},
	errLocked: concurrency.ErrLocked,
}
