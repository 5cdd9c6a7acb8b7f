package stmhistory

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
)

// A history is all that the store has contained.
type history struct {
	states  []state            // by revision, without the receipts
	times   []time.Time        // at which they began
	commits map[string][]int64 // the revisions of each call's receipt
}

// record records the history of an empty store until stop is called.
func record(w *world) (stop func() *history) {
	h := &history{states: []state{{}, {}}, times: make([]time.Time, 2), commits: map[string][]int64{}}
	ctx, cancel := context.WithCancel(w.T().Context())
	responses := w.admin.Watch(ctx, "\x00", clientv3.WithFromKey(), clientv3.WithCreatedNotify())
	<-responses

	var recording sync.WaitGroup
	recording.Go(func() {
		for resp := range responses {
			for _, ev := range resp.Events {
				h.add(ev)
			}
		}
	})
	return func() *history {
		w.Sleep(time.Second) // for commits whose callers have given up
		cancel()
		recording.Wait()
		require.EqualValues(w.T(), w.revision(), len(h.states)-1, "the last revision of the history")
		return h
	}
}

func (h *history) add(ev *clientv3.Event) {
	rev, key := ev.Kv.ModRevision, string(ev.Kv.Key)
	if rev == int64(len(h.states)) {
		h.states = append(h.states, maps.Clone(h.states[rev-1]))
		h.times = append(h.times, time.Now())
	}

	switch id, isReceipt := strings.CutPrefix(key, receipts); {
	case isReceipt:
		h.commits[id] = append(h.commits[id], rev)
	case ev.Type == clientv3.EventTypeDelete:
		delete(h.states[rev], key)
	default:
		h.states[rev][key] = ev.Kv
	}
}

func (h *history) revisionAt(t time.Time) int64 {
	i, _ := slices.BinarySearchFunc(h.times, t, time.Time.Compare)
	return int64(i - 1)
}

// explains reports whether the attempt has seen the store at one revision between from and until.
func (h *history) explains(a *attempt, from, until int64) bool {
	for _, st := range slices.Backward(h.states[from : until+1]) {
		if _, same := st.replay(a.steps); same {
			return true
		}
	}
	return false
}

var expectedResults = []error{
	nil, errDeclined, context.DeadlineExceeded,
	concurrency.ErrCommitUnknown, concurrency.ErrConflict, concurrency.ErrGuardFailed,
	rpctypes.ErrTooManyOps, rpctypes.ErrLeaseNotFound,
}

// check returns the first property that the call violates.
func (h *history) check(c *call) error {
	if !slices.ContainsFunc(expectedResults, func(target error) bool { return errors.Is(c.err, target) }) {
		return fmt.Errorf("an unexpected error: %w", c.err)
	}

	serializable := c.level == concurrency.SerializableSnapshot || c.level == concurrency.Serializable
	last := new(attempt)
	for _, last = range c.attempts {
		if serializable && !h.explains(last, c.from, last.until) {
			return fmt.Errorf("an attempt has seen no revision of its call: %+v", last)
		}
	}

	commits := h.commits[c.id]
	applied, reported := len(commits) > 0, c.err == nil && last.wrote()
	switch {
	case len(commits) > 1, applied != reported && !errors.Is(c.err, concurrency.ErrCommitUnknown):
		return fmt.Errorf("it was applied at the revisions %v, and has returned %v", commits, c.err)
	case applied:
		return h.checkCommit(c, last, commits[0])
	case c.err == nil:
		return h.checkValidAt(c, last, c.resp.Header.Revision)
	case last.blocked && c.err == context.DeadlineExceeded && serializable && !c.world.losesEvents:
		if !h.explains(last, h.revisionAt(c.ended.Add(-time.Second)), c.until) {
			return fmt.Errorf("it has slept through a change for a second: %+v", last)
		}
	}
	return nil
}

// checkValidAt checks the reads and the guard of an attempt that has succeeded on the state at rev.
func (h *history) checkValidAt(c *call, a *attempt, rev int64) error {
	switch {
	case c.level != concurrency.ReadCommitted && !h.explains(a, rev, rev):
		return fmt.Errorf("it has not read revision %d: %+v", rev, a)
	case c.guarded && h.states[rev][guardKey] != nil:
		return fmt.Errorf("its guard was false at revision %d", rev)
	}
	return nil
}

func (h *history) checkCommit(c *call, a *attempt, rev int64) error {
	before := h.states[rev-1]
	after, _ := before.replay(a.steps)
	if !maps.EqualFunc(after, h.states[rev], func(x, y *mvccpb.KeyValue) bool { return bytes.Equal(x.Value, y.Value) }) {
		return fmt.Errorf("revision %d has other writes than %+v", rev, a)
	}

	if c.level == concurrency.SerializableSnapshot && a.read() {
		for key, kv := range before {
			if after[key] != kv && kv.ModRevision > a.until {
				return fmt.Errorf("it has overwritten %s, which is newer than its snapshot: %+v", show(kv), a)
			}
		}
	}
	return h.checkValidAt(c, a, rev-1)
}
