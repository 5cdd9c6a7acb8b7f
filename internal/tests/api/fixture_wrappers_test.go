package api_test

import (
	"context"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// watchSpy is a Watcher that records the contexts of watches.
type watchSpy struct {
	clientv3.Watcher
	mu   sync.Mutex // guards ctxs
	ctxs []context.Context
}

func (w *watchSpy) Watch(ctx context.Context, key string, opts ...clientv3.OpOption) clientv3.WatchChan {
	w.mu.Lock()
	w.ctxs = append(w.ctxs, ctx)
	w.mu.Unlock()
	return w.Watcher.Watch(ctx, key, opts...)
}

func (w *watchSpy) all() []context.Context {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.ctxs
}

// late is a KV whose next transaction reaches the server only when land is called, after its caller has given up.
type late struct {
	clientv3.KV
	err  error      // returned to the caller; nil: it waits until its context ends
	mu   sync.Mutex // guards held and next
	held clientv3.Txn
	next bool // the next transaction is late
}

func (l *late) Txn(ctx context.Context) clientv3.Txn {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.next {
		return l.KV.Txn(ctx)
	}
	l.next = false
	return &lateTxn{Txn: l.KV.Txn(context.WithoutCancel(ctx)), ctx: ctx, late: l}
}

// land sends the transaction to the server.
func (l *late) land(tb testing.TB) *clientv3.TxnResponse {
	tb.Helper()
	l.mu.Lock()
	txn := l.held
	l.mu.Unlock()
	resp, err := txn.Commit()
	require.NoError(tb, err)
	return resp
}

// sent reports whether the caller has sent the transaction.
func (l *late) sent() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.held != nil
}

type lateTxn struct {
	clientv3.Txn
	ctx  context.Context
	late *late
}

func (t *lateTxn) If(cmps ...clientv3.Cmp) clientv3.Txn { t.Txn = t.Txn.If(cmps...); return t }

func (t *lateTxn) Then(ops ...clientv3.Op) clientv3.Txn { t.Txn = t.Txn.Then(ops...); return t }

func (t *lateTxn) Else(ops ...clientv3.Op) clientv3.Txn { t.Txn = t.Txn.Else(ops...); return t }

func (t *lateTxn) Commit() (*clientv3.TxnResponse, error) {
	t.late.mu.Lock()
	t.late.held = t.Txn
	t.late.mu.Unlock()
	if t.late.err != nil {
		return nil, t.late.err
	}
	<-t.ctx.Done()
	return nil, t.ctx.Err()
}

// lagging is a Watcher whose watches deliver nothing while they lag.
type lagging struct {
	clientv3.Watcher
	mu  sync.Mutex    // guards the field below
	lag chan struct{} // closed when it is over; nil: there is none
}

func (w *lagging) Watch(ctx context.Context, key string, opts ...clientv3.OpOption) clientv3.WatchChan {
	from, to := w.Watcher.Watch(ctx, key, opts...), make(chan clientv3.WatchResponse)
	go func() {
		defer close(to)
		for news := range from {
			w.mu.Lock()
			lag := w.lag
			w.mu.Unlock()
			if lag != nil {
				<-lag
			}
			select {
			case to <- news:
			case <-ctx.Done():
				return
			}
		}
	}()
	return to
}

// lags has all that comes from now on wait until over is called.
func (w *lagging) lags() (over func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	lag := make(chan struct{})
	w.lag = lag
	return func() { close(lag) }
}
