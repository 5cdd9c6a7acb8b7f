package borrowed

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
)

// A holder is a lock or an election that owns.
type holder interface {
	Header() *pb.ResponseHeader
	Ctx() context.Context
}

// noticesEviction changes the header of h, deletes its key below name, and expects its context to end promptly.
func noticesEviction(t *testing.T, p *process, h holder, name string) {
	overwriteResponse(h.Header())
	ctx := h.Ctx()

	resp, err := p.outside.Delete(t.Context(), name+"/", clientv3.WithPrefix())
	require.NoError(t, err)
	require.EqualValues(t, 1, resp.Deleted)
	p.bubble.Sleep(time.Second)
	require.ErrorIs(t, context.Cause(ctx), concurrency.ErrKeyDeleted)
}

func playMutex(t *testing.T, p *process) {
	m := concurrency.NewMutex(p.session(t), p.lend("lock"))
	p.reuse()
	require.NoError(t, m.Lock(t.Context()))
	noticesEviction(t, p, m, "lock")
}

func playLocalMutex(t *testing.T, p *process) {
	m := concurrency.NewLocalMutex(p.session(t), p.lend("lock"))
	p.reuse()
	require.NoError(t, m.Lock(t.Context()))
	noticesEviction(t, p, m, "lock")
}

func playRWMutex(t *testing.T, p *process) {
	m := concurrency.NewRWMutex(p.session(t), p.lend("lock"))
	p.reuse()
	require.NoError(t, m.RLock(t.Context()))
	noticesEviction(t, p, m, "lock")
}

func playSemaphore(t *testing.T, p *process) {
	s := concurrency.NewSemaphore(p.session(t), p.lend("lock"), 2)
	p.reuse()
	require.NoError(t, s.Acquire(t.Context()))
	noticesEviction(t, p, s, "lock")
}

func playMultiMutex(t *testing.T, p *process) {
	names := []string{p.lend("first"), p.lend("second")}
	m := concurrency.NewMultiMutex(p.session(t), names...)
	p.reuse()
	clear(names)
	require.NoError(t, m.Lock(t.Context()))

	clear(m.Keys())
	for _, guard := range m.IsOwner() {
		overwrite(guard.KeyBytes())
	}
	require.NotContains(t, m.Keys(), "")
	resp, err := p.client.Txn(t.Context()).If(m.IsOwner()...).Commit()
	require.NoError(t, err)
	require.True(t, resp.Succeeded)
	noticesEviction(t, p, m, "second")
}

func playLocker(t *testing.T, p *process) {
	name := concurrency.Name(p.lend("lock"))
	opts := p.traced(concurrency.WithIdentity(p.lend("host")))
	p.reuse()
	s, err := concurrency.NewSession(p.client, opts...)
	require.NoError(t, err)
	defer s.Close()
	clear(opts)

	locker := concurrency.NewLocker(s, p.lend(name))
	p.reuse()
	locker.Lock()
	require.Equal(t, []string{fmt.Sprintf("lock/%x=host", s.Lease())}, p.stored(t, ""))
}

func playResumeMutex(t *testing.T, p *process) {
	predecessor, err := concurrency.NewSession(p.outside)
	require.NoError(t, err)
	held := concurrency.NewMutex(predecessor, "lock")
	require.NoError(t, held.Lock(t.Context()))
	predecessor.Orphan()

	s := p.session(t, concurrency.WithLease(predecessor.Lease()))
	m := concurrency.ResumeMutex(s, p.lend("lock"), p.lend(held.Key()), held.Rev())
	p.reuse()
	require.NoError(t, m.Unlock(t.Context()))
	require.Empty(t, p.stored(t, ""))
}

// The calls overlap, so what the first has brought is still in use when it has returned.
func playLocks(t *testing.T, p *process) {
	opts := p.traced()
	locks := concurrency.NewLocks(p.client, opts...)
	defer locks.Close(t.Context())
	clear(opts)

	first, err := locks.Acquire(t.Context(), p.lend("lock"))
	require.NoError(t, err)
	p.reuse()

	var holders atomic.Int64
	work := func(_ context.Context, held *concurrency.Held) error {
		defer holders.Add(-1)
		assert.EqualValues(t, 1, holders.Add(1))
		assert.Regexp(t, "^lock/", held.Key())
		p.bubble.Sleep(time.Second)
		return nil
	}
	var requests sync.WaitGroup
	for i, opts := range [][]concurrency.LockOption{nil, nil, {concurrency.Shared()}, nil, nil} {
		requests.Go(func() {
			p.bubble.Sleep(time.Duration(i) * 800 * time.Millisecond)
			var request lender
			defer request.reuse()
			assert.NoError(t, locks.Do(t.Context(), request.lend("lock"), work, opts...))
		})
	}
	assert.NoError(t, work(t.Context(), first))
	assert.NoError(t, first.Release(t.Context()))
	requests.Wait()
}

func playBarriers(t *testing.T, p *process) {
	single := concurrency.NewBarrier(p.client, p.lend("single"))
	double := concurrency.NewDoubleBarrier(p.session(t), p.lend("double"), 1)
	p.reuse()

	require.NoError(t, single.Hold(t.Context()))
	require.NoError(t, double.Enter(t.Context()))
	require.NotEmpty(t, p.stored(t, "single"))
	require.NotEmpty(t, p.stored(t, "double/"))
}

func playInspect(t *testing.T, p *process) {
	m := concurrency.NewMutex(p.session(t), "lock")
	require.NoError(t, m.Lock(t.Context()))

	for range 2 {
		line, err := concurrency.Inspect(t.Context(), p.client, p.lend("lock"))
		require.NoError(t, err)
		lines, err := concurrency.InspectPrefix(t.Context(), p.client, p.lend("lock"))
		require.NoError(t, err)
		p.reuse()

		for _, line := range []concurrency.Line{line, lines[0]} {
			require.Equal(t, "lock", line.Name)
			require.Equal(t, m.Key(), line.Participants[0].Key)
			clear(line.Participants)
		}
	}
}

// The error names the prefix, which is too long for a request.
func playCheckAccess(t *testing.T, p *process) {
	prefix := strings.Repeat("x", 1<<20)
	err := concurrency.CheckAccess(t.Context(), p.client, p.lend("locks/"), p.lend(prefix))
	p.reuse()
	require.Error(t, err)
	require.True(t, strings.Contains(err.Error(), prefix))
}
