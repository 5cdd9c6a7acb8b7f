package concurrencytest

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
)

type electionLoop = func(ctx context.Context, client *clientv3.Client, name string, work func(context.Context) error) error

// replicas runs an election loop as several processes would, and knows which of them are working.
type replicas struct {
	overlapped atomic.Bool

	mu    sync.Mutex
	terms []term
}

type replica struct {
	process  context.Context
	stop     context.CancelFunc
	returned atomic.Bool
}

// A term is a call of the work.
type term struct {
	*replica
	ctx context.Context
}

// over asks the contexts, because the goroutine of the work may be scheduled after that of its successor. A replica
// that is stopped no longer counts, because a job that polls a flag would always overlap with its successor.
func (t term) over() bool { return t.ctx.Err() != nil || t.process.Err() != nil }

func (all *replicas) start(t *testing.T, loop electionLoop, client *clientv3.Client, name string) {
	r := new(replica)
	r.process, r.stop = context.WithCancel(t.Context())
	work := func(ctx context.Context) error {
		all.begin(term{r, ctx})
		select {
		case <-ctx.Done():
		case <-t.Context().Done():
		}
		return cmp.Or(ctx.Err(), t.Context().Err())
	}

	go func() {
		defer r.returned.Store(true)
		defer client.Close()
		err := loop(r.process, client, name, work)
		if r.process.Err() == nil {
			t.Logf("The loop of %s has returned before its context was done: %v", name, err)
		}
	}()
}

func (all *replicas) begin(t term) {
	all.mu.Lock()
	all.terms = append(all.terms, t)
	all.mu.Unlock()

	if len(all.leaders()) > 1 {
		all.overlapped.Store(true)
	}
}

// leaders returns the terms that are not over.
func (all *replicas) leaders() []term {
	all.mu.Lock()
	defer all.mu.Unlock()
	all.terms = slices.DeleteFunc(all.terms, term.over)
	return slices.Clone(all.terms)
}
