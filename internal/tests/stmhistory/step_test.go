package stmhistory

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
)

// A method is one of [concurrency.STM].
type method string

const (
	entry    method = "Entry"
	rev      method = "Rev"
	rangeAll method = "Range"
	rangeN   method = "RangeN"
	put      method = "Put"
	del      method = "Del"
	delRange method = "DelRange"
)

// A step is one call of a method, and what that has returned.
type step struct {
	method          method
	key, end, value string
	n               int
	lease           clientv3.LeaseID
	saw             string
}

func (s step) writes() bool { return s.method == put || s.method == del || s.method == delRange }

// on takes the step in a real transaction.
func (s step) on(stm concurrency.STM) (saw string, kvs []*mvccpb.KeyValue) {
	switch s.method {
	case entry:
		kvs = append(kvs, stm.Entry(s.key))
	case rev:
		return fmt.Sprint(stm.Rev(s.key)), nil
	case rangeAll:
		kvs = stm.Range(s.key, s.end)
	case rangeN:
		kvs = stm.RangeN(s.key, s.end, s.n)
	case put:
		if s.lease == clientv3.NoLease {
			stm.Put(s.key, s.value)
		} else {
			stm.Put(s.key, s.value, clientv3.WithLease(s.lease))
		}
	case del:
		stm.Del(s.key)
	case delRange:
		stm.DelRange(s.key, s.end)
	}
	return show(kvs...), kvs
}

// A state is the store at one revision.
type state map[string]*mvccpb.KeyValue

func (st state) between(begin, end string) (kvs []*mvccpb.KeyValue) {
	for _, key := range slices.Sorted(maps.Keys(st)) {
		if begin <= key && (end == "\x00" || key < end) {
			kvs = append(kvs, st[key])
		}
	}
	return kvs
}

// replay takes the steps on the state. It returns what they leave, and whether they see what they have seen before.
func (st state) replay(steps []step) (after state, same bool) {
	after, same = maps.Clone(st), true
	for _, s := range steps {
		saw := ""
		switch s.method {
		case entry:
			saw = show(after[s.key])
		case rev:
			saw = fmt.Sprint(st[s.key].GetModRevision())
		case rangeAll:
			saw = show(after.between(s.key, s.end)...)
		case rangeN:
			kvs := after.between(s.key, s.end)
			saw = show(kvs[:min(s.n, len(kvs))]...)
		case put:
			after[s.key] = &mvccpb.KeyValue{Key: []byte(s.key), Value: []byte(s.value)}
		case del:
			delete(after, s.key)
		case delRange:
			for _, kv := range after.between(s.key, s.end) {
				delete(after, string(kv.Key))
			}
		}
		same = same && saw == s.saw
	}
	return after, same
}

func show(kvs ...*mvccpb.KeyValue) string {
	var text strings.Builder
	for _, kv := range kvs {
		if kv != nil {
			fmt.Fprintf(&text, "%q=%s c%d m%d v%d l%d;", kv.Key, kv.Value, kv.CreateRevision, kv.ModRevision, kv.Version, kv.Lease)
		}
	}
	return text.String()
}
