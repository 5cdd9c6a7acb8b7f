package watch

import (
	"context"
	"math"
	"strconv"
	"time"

	v3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/retry"
)

// maxInterval bounds the time between two probes, so that a lost connection is noticed soon however
// patient the users are.
const maxInterval = 5 * time.Second

// supervise ends the stream when its member is unresponsive or does not keep up. Silence proves
// nothing, because there may be no events. So the stream is probed, which costs the same for any
// number of watches. A dead stream is found within two thirds of the failover timeout, which leaves the
// rest for a read by the user that has to be sent twice.
func (st *stream) supervise() {
	third := st.group.failoverTimeout / 3
	// The first response may take longer, because a round trip of half a TTL is no reason to leave.
	for alive := st.await(st.opened, 2*third); alive; alive = st.probe(third) {
		retry.Sleep(st.ctx, retry.Spread(min(third, maxInterval)))
	}
	st.abort(broken)
}

// await reports whether a response arrives within the limit. The limit starts again whenever a watch
// is created, because the response may queue behind many others. Meanwhile gRPC is made to redial.
func (st *stream) await(response <-chan struct{}, limit time.Duration) bool {
	timeout, redial := time.NewTimer(limit), time.NewTicker(retry.MaxPause)
	defer timeout.Stop()
	defer redial.Stop()
	for {
		select {
		case <-response:
			return true
		case <-st.progress:
			timeout.Reset(limit)
		case <-redial.C:
			st.all.redial()
		case <-timeout.C:
			return false
		case <-st.ctx.Done():
			return false
		}
	}
}

// probe reports whether the member creates watches and keeps up with the store. A member whose disk
// hangs still responds, but has no more events. An idle stream is not probed.
func (st *stream) probe(limit time.Duration) bool {
	st.all.mu.Lock()
	idle, seen := len(st.subs) == 0, st.seen
	st.all.mu.Unlock()
	if idle {
		return st.ctx.Err() == nil
	}
	created, alive := st.create(limit)
	if !alive {
		return false
	}
	latest := st.readRevision(limit)
	if latest != 0 && latest < seen {
		return false // a backup was restored, and the watches were resumed at a future revision
	}
	for n, begin := 0, time.Now(); created < latest; n++ {
		if time.Since(begin) > limit {
			return false
		}
		retry.Pause(st.ctx, n)
		if created, alive = st.create(limit); !alive {
			return false
		}
	}
	return true
}

// readRevision returns the revision of the store, or 0 if there is no response within the limit or
// the user may not read the key.
func (st *stream) readRevision(limit time.Duration) int64 {
	ctx, stop := Linger(st.ctx)
	defer stop()
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	caller := &retry.Caller{Client: st.all.conn, FailoverTimeout: limit}
	resp, err := retry.Call(ctx, caller, func(ctx context.Context) (*v3.GetResponse, error) {
		return st.all.conn.KV().Get(ctx, st.key, v3.WithCountOnly())
	})
	if err != nil {
		return 0
	}
	return resp.Header.Revision
}

// create creates a watch without events, and ends it. It returns the member's revision.
func (st *stream) create(limit time.Duration) (rev int64, ok bool) {
	if st.ctx.Err() != nil {
		return 0, false
	}
	// The key is used once, because a gRPC proxy does not ask a member if it already watches the key.
	key := st.key + "/" + st.number + "-" + strconv.FormatInt(time.Now().UnixNano(), 36)
	responded, first := make(chan struct{}), int64(0)
	cancel := st.transport.watch(spec{ctx: st.ctx, key: key, opts: noEvents}, func(resp v3.WatchResponse) {
		if first != 0 {
			return
		}
		if first = resp.Header.GetRevision(); first == 0 {
			first = math.MaxInt64 // a refusal shows that the member responds
		}
		close(responded)
	})
	defer cancel()
	if !st.await(responded, limit) {
		return 0, false
	}
	return first, true
}

var noEvents = []v3.OpOption{v3.WithFilterPut(), v3.WithFilterDelete()}
