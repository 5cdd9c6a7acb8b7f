package sim

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"example.com/etcd/concurrency/internal/etcdtest/virtual"
	"example.com/etcd/concurrency/internal/tests/robustness/history"
	"example.com/etcd/concurrency/internal/tests/robustness/workload"
)

// kept is how many events of the networks are kept as evidence.
const kept = 1 << 17

// trace is what is known from the events of the networks, which come one at a time.
type trace struct {
	events   []virtual.Event          // the newest ones
	sent     map[callOf]time.Duration // transactions that have not arrived
	renewals map[second]int           // calls for renewals
	arrived  *atomic.Pointer[arrival] // the newest one
	requests *atomic.Int64            // that were sent, without streams
}

// callOf is a call of a client.
type callOf struct {
	client string
	number int
}

// second is a second of a client.
type second struct {
	client string
	number int
}

// arrival is when a transaction arrived, and how long it was under way.
type arrival struct{ at, delay time.Duration }

func newTrace() trace {
	return trace{
		sent: map[callOf]time.Duration{}, renewals: map[second]int{},
		arrived: &atomic.Pointer[arrival]{}, requests: &atomic.Int64{},
	}
}

func (t *trace) add(e virtual.Event) {
	if len(t.events) == 2*kept {
		t.events = append(t.events[:0], t.events[kept:]...)
	}
	t.events = append(t.events, e)
	if e.What == virtual.Sent && e.Kind != virtual.KeepAlive && e.Kind != "Watch" {
		t.requests.Add(1)
	}
	call := callOf{e.Client, e.Call}
	switch {
	case e.Kind == virtual.KeepAlive && e.What == virtual.Sent:
		t.renewals[second{e.Client, int(e.At / time.Second)}]++
	case e.Kind == virtual.Txn && e.What == virtual.Sent:
		t.sent[call] = e.At
	case e.Kind == virtual.Txn && e.What == virtual.Arrived:
		t.arrived.Store(&arrival{e.At, e.At - t.sent[call]})
		delete(t.sent, call)
	}
}

// delayAt returns how long the transaction was under way that arrived at an instant.
func (t *trace) delayAt(now time.Duration) time.Duration {
	last := t.arrived.Load()
	if last == nil || last.at != now {
		return 0
	}
	return last.delay
}

// around describes the messages around a violation, of the clients that it mentions or else of all.
func (t *trace) around(v workload.Found) string {
	if len(t.events) >= kept && t.events[0].At > v.At {
		return "" // they were not kept
	}
	clients := history.Clients(v.Text)
	var lines []history.Line
	for _, e := range t.events {
		if clients == nil || slices.Contains(clients, strings.TrimPrefix(e.Client, "client-")) {
			text := fmt.Sprintf("%s, call %d: %s %s %s", e.Client, e.Call, e.Kind, e.What, e.Detail)
			lines = append(lines, history.Line{At: e.At, Text: strings.TrimSpace(text)})
		}
	}
	return history.Around("messages", lines, v.At, 40)
}

// repeats is how often etcd's client repeats a call for a renewal without a pause before this package cancels it. Where a
// program has replaced the Lease, the package lets it.
const repeats = 8

// storms finds clients that call for renewals more often than four times a second for each session.
func (t *trace) storms(p Plan, h history.History) (found []workload.Found) {
	sessions := p.Workers + len(p.Background) + 1 // one may be about to end
	if p.World == "successors" {                  // each node opens sessions for the workers of all
		sessions *= p.Clients
	}
	if p.Replicas > 0 {
		sessions++
	}
	most := 5 * sessions // four, and one at the edge
	if p.WrappedLease {
		most *= repeats
	}

	renewals := t.laterRenewals(h)
	worst := map[string]second{}
	for at, n := range renewals {
		if top := renewals[worst[at.client]]; n > top {
			worst[at.client] = at
		}
	}
	for client, at := range worst {
		if n := renewals[at]; n > most {
			found = append(found, workload.Found{
				Seed: p.Seed, Property: "storm", At: time.Duration(at.number) * time.Second,
				Text: fmt.Sprintf("%s with at most %d sessions called %d times for renewals in a second, besides once for each new session",
					client, sessions, n),
			})
		}
	}
	return found
}

// laterRenewals returns the number of calls for renewals in each second, less one for each call of NewSession. A session
// on an existing lease renews it at once, and a worker may open any number of them in a second, one after the other.
// The history doesn't say which sessions are of that kind, so one is subtracted for each.
func (t *trace) laterRenewals(h history.History) map[second]int {
	renewals := maps.Clone(t.renewals)
	for _, record := range h {
		if c := record.Call; c != nil && c.Op == "NewSession" {
			renewals[second{fmt.Sprint("client-", c.Client), int(c.Call / time.Second)}]--
		}
	}
	return renewals
}
