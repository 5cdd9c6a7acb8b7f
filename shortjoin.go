package concurrency

import (
	"context"
	"sync/atomic"

	v3 "go.etcd.io/etcd/client/v3"
)

// A short join puts its key if the queue is empty, and reads nothing. That saves about as much
// CPU time as the condition of the release costs. But if the queue is not empty, the full join has to
// follow, so only a session whose locks are nearly always free tries it.
const (
	// warmUpJoins is how many locks a new session has to find free before its first short join.
	warmUpJoins = 16
	// coolDownJoins is how many it has to find free after one that was not.
	coolDownJoins = 1000
)

// freeStreak predicts whether the next lock of a session is free.
type freeStreak struct{ n atomic.Int64 }

func (s *freeStreak) long() bool { return s.n.Load() >= warmUpJoins }

func (s *freeStreak) record(free bool) {
	if free {
		s.n.Add(1)
	} else {
		s.n.Store(warmUpJoins - coolDownJoins)
	}
}

// joinShort sends a short join if that is likely to succeed, and then returns a view that owns. If
// the queue is not empty, the view has a ticket without a revision, because the key that is in the way
// may be the participant's own, from another attempt of the same request.
func (q queue) joinShort(ctx context.Context, txn *join) (view, error) {
	// A program's own KV gets no short joins. Upstream never compares a range, so a wrapper that
	// rewrites keys may get that wrong.
	kv := q.lease().state.conn.Direct()
	if kv == nil || q.further != nil || txn.relevant == nil || !q.session.streak.long() {
		return view{}, nil
	}
	key, value := txn.key, txn.value
	resp, err := request(ctx, q.lease(), func(ctx context.Context) (*v3.TxnResponse, error) {
		return q.joinSent(kv.PutIfEmpty(ctx, q.prefix, key, value, q.session.id))
	})
	if err != nil {
		return view{}, err
	}
	if !resp.Succeeded {
		q.session.streak.record(false)
		return view{mine: ticket{key: key}}, nil
	}
	return view{rule: q.rule, prefix: q.prefix, mine: ticket{key, resp.Header.Revision}, complete: true, header: resp.Header}, nil
}
