package concurrency

import (
	"math"
	"slices"

	"go.etcd.io/etcd/api/v3/mvccpb"
	v3 "go.etcd.io/etcd/client/v3"
)

// join is the transaction by which a participant joins its queues. It reads who is there and puts
// the participant's keys. If its conditions are not met, it reads the participant's own keys
// instead, and the queue where that is of use. A retry is harmless, because it finds the keys of the
// first attempt.
type join struct {
	leaseID  v3.LeaseID
	key      string   // the first of own, by which the slot is known
	own      []string // a key in each queue
	prefix   string
	rule     rule
	relevant []keyRange
	value    string

	setsValue  bool  // a key that is found gets the value
	onlyIfFree bool  // the participant does not wait
	roomAt     int64 // revision at which an earlier such join found others who leave room, or 0
}

// ifFree makes a join put its keys only if its queues are empty, or unchanged since roomAt.
func (j join) ifFree() join {
	j.onlyIfFree = true
	return j
}

// settingValue makes a join that finds the session's key give it the value.
func (j join) settingValue() join {
	j.setsValue = true
	return j
}

// withoutReads makes a join only put its key, for a participant that does not wait for its turn.
func (j join) withoutReads() join {
	j.relevant = nil
	return j
}

// conditions returns the comparisons under which the join puts its keys.
//
// Permits are taken by many at the same time, and no comparison can count them. So after a try has
// found room, the key is put in any case, and the response shows who came first. A participant who
// was too late deletes its key, and counts as a waiter until then. That is why a full semaphore is
// not tried in this way: callers who try all the time would keep each other from released permits.
func (j join) conditions() (cmps []v3.Cmp) {
	unchanged := j.onlyIfFree && (j.roomAt == 0 || j.rule.limit == 0)
	if !unchanged || !j.rule.includesOwnKey() {
		for _, key := range j.own {
			cmps = append(cmps, v3.Compare(v3.CreateRevision(key), "=", 0))
		}
	}
	if unchanged {
		for _, p := range j.relevant {
			cmps = append(cmps, p.older(j.roomAt))
		}
	}
	return cmps
}

// then returns the operations that join the queues. The reads come first, so that for a free lock
// the server only looks at its index.
func (j join) then(opts ...v3.OpOption) []v3.Op {
	ops := make([]v3.Op, 0, len(j.relevant)+len(j.own))
	for _, p := range j.relevant {
		ops = append(ops, p.read(0))
	}
	opts = append(opts, v3.WithLease(j.leaseID))
	for _, key := range j.own {
		ops = append(ops, v3.OpPut(key, j.value, opts...))
	}
	return ops
}

// otherwise returns the operations for a join whose conditions are not met.
func (j join) otherwise() []v3.Op {
	ops := make([]v3.Op, 0, len(j.own)+1)
	for _, key := range j.own {
		ops = append(ops, on(getKey, key, ""))
	}
	switch {
	case j.relevant == nil:
	case j.rule == rule{}: // the session may own by an earlier key, which then is the head
		ops = append(ops, on(getOldest, j.prefix, j.relevant[0].end))
	case j.onlyIfFree:
		ops = append(ops, reads(j.relevant, 0)...)
	}
	return ops
}

// joined returns the view after a join. Keys that were just put are the newest in their queues.
//
// If the participant's key existed before, joined also returns that key. Then nothing is known of
// the tickets ahead, unless mine is the head. If the conditions were not met and the key does not
// exist, the view has no ticket, and all tickets that were read count as ahead.
func (j join) joined(resp *v3.TxnResponse) (v view, found *mvccpb.KeyValue) {
	v = view{rule: j.rule, prefix: j.prefix, header: resp.Header}
	if resp.Succeeded {
		v.mine = ticket{j.key, resp.Header.Revision}
		v.add(j.relevant, keysOf(resp.Responses[:len(j.relevant)]))
		return v, nil
	}
	read := keysOf(resp.Responses)
	if kvs := slices.Concat(read[:len(j.own)]...); len(kvs) > 0 {
		found = kvs[0]
		v.mine = ticket{j.key, found.CreateRevision}
	}
	switch others := read[len(j.own):]; {
	case found == nil:
		v.mine.rev = math.MaxInt64 // behind all others
		v.add(j.relevant, others)
		v.mine = ticket{}
	case j.relevant == nil:
		v.complete = true
	case j.rule == rule{}:
		v.complete = v.mine.firstOf(others[0])
		v.alone = resp.Responses[1].GetResponseRange().Count == 1
	}
	return v, found
}
