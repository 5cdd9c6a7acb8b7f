package lock

import (
	"slices"
	"strconv"

	"go.etcd.io/etcd/api/v3/mvccpb"
	v3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/rawclient"
)

// A Ticket is a key with its create revision. The zero value means that there is no ticket.
//
// etcd assigns revisions in the order of commits and never twice, so new tickets are always behind the existing
// ones. If one read shows a ticket and none ahead of it, that ticket therefore owns until it is deleted.
type Ticket struct {
	Key string
	Rev int64 // create revision; 0 if it is not known yet
}

// Exists is true in a transaction only while the ticket exists.
func (t Ticket) Exists() v3.Cmp { return v3.Compare(v3.CreateRevision(t.Key), "=", t.Rev) }

func (t Ticket) guard() rawclient.Guard { return rawclient.Guard{Key: t.Key, Rev: t.Rev} }

// ticketIn returns the ticket with the key and the create revision of the first of kvs, or none.
func ticketIn(key string, kvs []*mvccpb.KeyValue) Ticket {
	if len(kvs) == 0 {
		return Ticket{}
	}
	return Ticket{key, kvs[0].CreateRevision}
}

// HexID returns the ID of a lease as it is in keys, with a minus sign if it is negative. etcdctl accepts that.
func HexID(id v3.LeaseID) string { return strconv.FormatInt(int64(id), 16) }

// TicketOf returns the ticket of a key that was read.
func TicketOf(kv *mvccpb.KeyValue) Ticket { return Ticket{string(kv.Key), kv.CreateRevision} }

func ticketsOf(kvs []*mvccpb.KeyValue) (all []Ticket) {
	for _, kv := range kvs {
		all = append(all, TicketOf(kv))
	}
	return all
}

// firstOf reports whether the first of the keys is the ticket.
func (t Ticket) firstOf(kvs []*mvccpb.KeyValue) bool { return len(kvs) > 0 && TicketOf(kvs[0]) == t }

// among reports whether one of the keys is the ticket.
func (t Ticket) among(kvs []*mvccpb.KeyValue) bool {
	return slices.ContainsFunc(kvs, func(kv *mvccpb.KeyValue) bool { return TicketOf(kv) == t })
}
