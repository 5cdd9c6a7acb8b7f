package lock

import (
	"slices"
	"strings"

	"go.etcd.io/etcd/api/v3/mvccpb"
)

// queues names the queues that a participant joins. Only a MultiMutex has more than one. Its key or ticket
// in the first queue stands for those in all of them.
type queues struct {
	prefix string    // of the first queue
	more   *[]string // prefixes of further queues; a pointer, so that a Mutex is comparable, as upstream's is
}

func (q queues) firstQueue() queues { return queues{prefix: q.prefix} }

// prefixes returns the prefixes of all queues.
func (q queues) prefixes() []string {
	all := []string{q.prefix}
	if q.more != nil {
		all = append(all, *q.more...)
	}
	return all
}

// keys takes a key in the first queue, and returns it with its counterparts in the others.
func (q queues) keys(key string) []string {
	all := []string{key}
	if q.more == nil {
		return all
	}
	for _, prefix := range *q.more {
		all = append(all, prefix+strings.TrimPrefix(key, q.prefix)) // the rest is the same in all queues
	}
	return all
}

// tickets takes a ticket in the first queue, and returns it with its counterparts in the others.
// One transaction puts all the keys, so they have the same revision.
func (q queues) tickets(t Ticket) (all []Ticket) {
	for _, key := range q.keys(t.Key) {
		all = append(all, Ticket{key, t.Rev})
	}
	return all
}

// ownRanges returns the ranges that read a key in the first queue and its counterparts in the others.
func (q queues) ownRanges(key string) (ranges []keyRange) {
	for _, key := range q.keys(key) {
		ranges = append(ranges, keyRange{from: key})
	}
	return ranges
}

// inAllQueues reports whether the keys that were read include the ticket in each of its queues.
func (q queues) inAllQueues(t Ticket, read [][]*mvccpb.KeyValue) bool {
	kvs := slices.Concat(read...)
	for _, t := range q.tickets(t) {
		if !t.among(kvs) {
			return false
		}
	}
	return true
}
