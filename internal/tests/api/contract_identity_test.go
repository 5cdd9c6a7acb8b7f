package api_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	upstream "go.etcd.io/etcd/client/v3/concurrency"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
)

const identity = "host-1 1234"

// identified is a client with a session that has the identity.
type identified struct {
	client  *clientv3.Client
	session *concurrency.Session
}

func newIdentified(tb testing.TB) identified {
	tb.Helper()
	c := client(tb)
	return identified{c, session(tb, c, concurrency.WithIdentity(identity))}
}

// value returns the value of the only key in the queue, which is the session's.
func (i identified) value(tb testing.TB, name string) string {
	tb.Helper()
	line, err := concurrency.Inspect(tb.Context(), i.client, name)
	require.NoError(tb, err)
	require.Len(tb, line.Participants, 1)
	require.Equal(tb, i.session.Lease(), line.Participants[0].Lease)
	return line.Participants[0].Value
}

func TestWithIdentity_LocksHoweverTheyAreTaken(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	s, name := newIdentified(t), prefix(t)
	m := concurrency.NewMutex(s.session, name)
	require.NoError(t, m.TryLock(ctx))
	require.Equal(t, identity, s.value(t, name))
	require.NoError(t, m.Unlock(ctx))
	require.NoError(t, m.Lock(ctx))
	require.Equal(t, identity, s.value(t, name))
	require.NoError(t, m.Unlock(ctx))
	l := concurrency.NewLocker(s.session, name)
	l.Lock()
	require.Equal(t, identity, s.value(t, name))
	l.Unlock()
}

func TestWithIdentity_TheOtherKindsOfLock(t *testing.T) {
	t.Parallel()
	ctx, s := t.Context(), newIdentified(t)
	for i, take := range []func(name string) (release func() error){
		func(name string) func() error {
			m := concurrency.NewRWMutex(s.session, name)
			require.NoError(t, m.Lock(ctx))
			return func() error { return m.Unlock(ctx) }
		},
		func(name string) func() error {
			m := concurrency.NewRWMutex(s.session, name)
			require.NoError(t, m.RLock(ctx))
			return func() error { return m.RUnlock(ctx) }
		},
		func(name string) func() error {
			m := concurrency.NewSemaphore(s.session, name, 2)
			require.NoError(t, m.Acquire(ctx))
			return func() error { return m.Release(ctx) }
		},
		func(name string) func() error {
			m := concurrency.NewMultiMutex(s.session, name, name+"-other")
			require.NoError(t, m.Lock(ctx))
			require.Equal(t, identity, s.value(t, name+"-other"))
			return func() error { return m.Unlock(ctx) }
		},
	} {
		name := prefix(t)
		release := take(name)
		require.Equal(t, identity, s.value(t, name), i)
		require.NoError(t, release())
	}
}

func TestWithIdentity_APlaceholder(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	s, name := newIdentified(t), prefix(t)
	var placeholder concurrency.Session
	m := concurrency.NewMutex(&placeholder, name)
	placeholder = *s.session
	require.NoError(t, m.Lock(ctx))
	require.Equal(t, identity, s.value(t, name))
	require.NoError(t, m.Unlock(ctx))
}

func TestWithIdentity_LeavesCandidatesTheirOwnValue(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	s, name := newIdentified(t), prefix(t)
	e := concurrency.NewElection(s.session, name)
	require.NoError(t, e.Campaign(ctx, "candidate"))
	require.Equal(t, "candidate", s.value(t, name))
	require.NoError(t, e.Resign(ctx))
}

func TestWithIdentity_AmongUpstreamsMutexes(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	s, name := newIdentified(t), prefix(t)
	other, err := upstream.NewSession(s.client)
	require.NoError(t, err)
	defer other.Close()
	theirs, ours := upstream.NewMutex(other, name), concurrency.NewMutex(s.session, name)
	require.NoError(t, ours.Lock(ctx))
	require.Equal(t, upstream.ErrLocked, theirs.TryLock(ctx))
	waiting := etcdtest.Go(func() error { return theirs.Lock(ctx) })
	etcdtest.WaitKeys(t, s.client, name, 2)
	require.NoError(t, ours.Unlock(ctx))
	require.NoError(t, waiting.Wait(t))
	require.Equal(t, concurrency.ErrLocked, ours.TryLock(ctx))
	waiting = etcdtest.Go(func() error { return ours.Lock(ctx) })
	etcdtest.WaitKeys(t, s.client, name, 2)
	require.NoError(t, theirs.Unlock(ctx))
	require.NoError(t, waiting.Wait(t))
	require.Equal(t, identity, s.value(t, name))
	require.NoError(t, ours.Unlock(ctx))
}

func TestWithIdentity_ThatIsTooLargeFailsEachLock(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	large := session(t, client(t), concurrency.WithIdentity(strings.Repeat("x", 16<<20/10)))
	require.Equal(t, rpctypes.ErrRequestTooLarge, concurrency.NewMutex(large, prefix(t)).Lock(ctx))
}
