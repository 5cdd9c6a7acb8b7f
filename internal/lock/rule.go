package lock

import (
	"math"
	"slices"
	"strings"

	v3 "go.etcd.io/etcd/client/v3"
)

// A Rule decides when a ticket owns: when all tickets ahead are of the rule's kind, and fewer than
// the limit. Any other ticket, also one that this package has not created, excludes those behind
// it.
//
// The zero value is an exclusive lock.
type Rule struct {
	Kind  string // the part of the keys after the prefix that marks the kind; "" for none
	Limit int    // how many of the kind may own at once; 0 for any number
	multi bool   // the ticket waits in several queues, and owns in all of them at once
}

// Readers is the rule for readers. The keys of a kind sort behind those of exclusive locks, which
// begin with a hexadecimal lease ID or its minus sign.
var Readers = Rule{Kind: "~r/"}

// Permits is the rule for the permits of a semaphore, n at once. The bound prevents overflows. No
// server has room for so many keys.
func Permits(n int) Rule { return Rule{Kind: "~p/", Limit: min(n, math.MaxInt32/4)} }

// blocks reports whether a ticket does not own because of the tickets ahead, as far as they are known.
func (r Rule) blocks(prefix string, ahead []Ticket) bool {
	return r.Limit > 0 && len(ahead) >= r.Limit || slices.ContainsFunc(ahead, func(t Ticket) bool {
		return r.Kind == "" || !strings.HasPrefix(t.Key, prefix+r.Kind)
	})
}

const (
	// maxKnown is how many of the tickets ahead a waiter reads at most. A waiter for a permit reads two
	// more for each further permit.
	maxKnown = 16
	// maxNear is how many tickets may be ahead of a waiter that watches the whole queue. Every release is
	// an event for each such waiter, which takes about a sixth of the CPU time of the release itself.
	maxNear = 7
	// nearHead is how many tickets are ahead of a waiter from farther back when it begins to do that.
	// While they hold the lock, there is time for two requests: to create the watch, and to read the queue.
	nearHead = 2
)

// canWatchQueue reports whether one watch of the queue can prove that a ticket owns. It can't prove
// that several queues are free at once. Nor can one watch deliver the deletions of the writers
// ahead of a reader, and of the reader's own key, without those of all other readers.
func (r Rule) canWatchQueue() bool { return !r.multi && r.includesOwnKey() }

// relevant returns what has to be read of the queue under the prefix to know what blocks a ticket.
// ownKeys is how many keys of the ticket itself are in that queue.
func (r Rule) relevant(prefix string, ownKeys int) []keyRange {
	end, newest := v3.GetPrefixRangeEnd(prefix), 1
	if r.canWatchQueue() {
		newest = max(2*r.Limit-1, 1) + maxKnown // one more shows whether there are others
	}
	if r.includesOwnKey() {
		return []keyRange{{prefix, end, ownKeys + newest}}
	}
	// Any number of the kind may be ahead. Only the tickets around them count.
	kind := prefix + r.Kind
	return []keyRange{{prefix, kind, newest}, {v3.GetPrefixRangeEnd(kind), end, newest}}
}

// includesOwnKey reports whether the relevant ranges include the ticket itself.
func (r Rule) includesOwnKey() bool { return r.Kind == "" || r.Limit > 0 }
