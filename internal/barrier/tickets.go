package barrier

import (
	"cmp"
	"context"
	"slices"
	"strconv"
	"strings"

	"go.etcd.io/etcd/api/v3/mvccpb"
	v3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/lock"
	"example.com/etcd/concurrency/internal/txn"
)

// ready is the key whose value is the last ticket of the latest round.
func (d *Double) ready() string { return d.prefix + "ready" }

// lastTicket returns the value of the key "ready", or 0 if it is no ticket of this store: a ticket is
// older than the key that names it.
func lastTicket(ready *mvccpb.KeyValue) int64 {
	if ready == nil {
		return 0
	}
	last, _ := strconv.ParseInt(string(ready.Value), 10, 64)
	if last >= ready.ModRevision {
		return 0
	}
	return last
}

// tickets returns the tickets of all participants, the oldest first, and the last ticket of the
// latest round. It reads them as one range, so that a transaction needs one watch to wait for a
// change.
func (d *Double) tickets(stm *txn.Attempt) (tickets []lock.Ticket, last int64) {
	for _, kv := range stm.Range(d.prefix, v3.GetPrefixRangeEnd(d.prefix)) {
		switch key := string(kv.Key); {
		case strings.HasPrefix(key, d.prefix+"waiters/"):
			tickets = append(tickets, lock.TicketOf(kv))
		case key == d.ready():
			last = lastTicket(kv)
		}
	}
	slices.SortFunc(tickets, func(a, b lock.Ticket) int { return cmp.Compare(a.Rev, b.Rev) })
	return tickets, last
}

func (d *Double) readTickets(ctx context.Context, opts ...v3.OpOption) (*v3.GetResponse, error) {
	l := d.session.Pin().Lease()
	opts = append(opts, v3.WithPrefix(), v3.WithKeysOnly())
	return l.Do(ctx, func(ctx context.Context) (*v3.GetResponse, error) {
		return l.Conn().KV().Get(ctx, d.prefix+"waiters/", opts...)
	})
}

// untilDeparted waits until all tickets up to the revision last are gone. It returns
// [lock.ErrKeyDeleted] if mine, unless it is the zero ticket, is gone before.
//
// It waits for one ticket at a time, alternating between the first and the last key. That takes two
// steps if the participants leave in the order of their keys or in reverse, and about ln(n) steps if
// they leave at random.
func (d *Double) untilDeparted(ctx context.Context, last int64, mine lock.Ticket) error {
	for fromEnd := false; ; fromEnd = !fromEnd {
		other, err := d.someoneInside(ctx, last, fromEnd)
		if err != nil || other == (lock.Ticket{}) {
			return err
		}
		err = d.read(ctx, func(stm *txn.Attempt) error {
			if mine != (lock.Ticket{}) && !ticketExists(stm, mine) {
				return lock.ErrKeyDeleted
			}
			if ticketExists(stm, other) {
				stm.Retry()
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
}

// someoneInside returns the first or last ticket up to the revision last, or the zero ticket.
func (d *Double) someoneInside(ctx context.Context, last int64, fromEnd bool) (lock.Ticket, error) {
	order := v3.SortDescend
	if !fromEnd {
		// A filter or a sort order makes the server load all tickets, so try without them.
		if t, err := d.firstTicket(ctx); err != nil || t.Rev <= last {
			return t, err
		}
		order = v3.SortAscend
	}
	return d.firstTicket(ctx, v3.WithMaxCreateRev(last), v3.WithSort(v3.SortByKey, order))
}

func (d *Double) firstTicket(ctx context.Context, opts ...v3.OpOption) (lock.Ticket, error) {
	resp, err := d.readTickets(ctx, append(opts, v3.WithLimit(1))...)
	if err != nil || len(resp.Kvs) == 0 {
		return lock.Ticket{}, err
	}
	return lock.TicketOf(resp.Kvs[0]), nil
}

func ticketExists(stm *txn.Attempt, t lock.Ticket) bool {
	kv := stm.Entry(t.Key)
	return kv != nil && kv.CreateRevision == t.Rev
}
