// Package workload runs random locks, elections and transactions, and checks the results. internal/tests/robustness/sim uses it in
// virtual time, internal/tests/robustness/chaos on real clusters, and both of them add the faults.
//
// A [Run] has a few nodes. A [Node] is a client with workers, which do one piece of work after another, and with background
// work that lasts as long as the run. The [Plan] determines what they do and how often. When the faults are over, the run
// checks everything that the package promises for times without faults. Beside some nodes, processes with clients of their
// own come and go; see process.go.
//
// # Properties
//
// Virtual time stands still while a goroutine runs, so the limits need no allowance for a busy machine. In real time the
// allowance is [Plan.Slack], and promises for times without faults are only checked at the end.
//
// Package [history] checks overlap, crowd, token, claim, batch, round, visit, order, overstay, lateness, write, sighting,
// observer, stray, error, wait, serializability, lost, doubled and dirty. This package checks the others:
//
//	session   a session was lost although no fault had hindered its renewals, or while only one of its two
//	          connections was silent, or after a short refusal
//	wait      an acquisition went on after the loss of its session
//	cost      an operation that costs one call took longer than a round trip, or an attempt waited
//	denied    a write was committed although the error of its transaction says that it was not
//	starved   a transaction did not commit although nothing was in its way
//	attempt   a transaction read something else than it had read or written before
//	deadline  a session relies on its lease for longer than the answered renewals allow
//	margin    a session with a safety margin was lost later than the margin before the end of its lease
//	loss      a loss was noticed too late; an error reports a loss, and the session lives; a context or an error
//	          reports a loss that was none
//	request   etcd rejects a request as invalid
//	handle    a handle claims an ownership that was lost; an acquisition succeeds after the loss of its session; a
//	          context outlives the release
//	run       RunLeader runs two functions at once, or returns nil after a loss; Locks.Do runs its work twice
//	served    goroutines passed a lock on for longer than they may
//	idle      a lock was free, and nothing was in the way, but the next waiter did not get it in time
//	stale     an observer did not report a leader, or that there is none, although nothing was in the way
//	revived   a lock was held with a ticket that had ended, and that a restore has brought back
//	stuck     after a restore, a call waited although nobody held the lock and no other session was ahead
//	succession  a key was deleted with which another client of its lease held, or a successor did not continue with it
//	liveness  after the faults, a name could not be locked, nobody led, or nobody passed a double barrier
//	waiter    after the faults, a call did not return although everybody ahead of it had left
//	hang      work went on after the end of its context
//	leftover  keys, leases or goroutines remained after the end of all sessions
//	latest    an observer, or a transaction that waits for a change, did not learn of the last value
//
// # Adding work
//
// Write a method of worker and give it a row in [Kinds], or in [Background] if it lasts as long as the run. What is
// checked of every call when it returns is in promises.go.
package workload
