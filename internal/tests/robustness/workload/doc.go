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
// Virtual time stands still while a goroutine runs, so the limits need no allowance for a busy machine. The host reports
// its faults to the [Conditions] of each node, and has to pass each change to [Run.Audit] before a client learns of it.
// In real time neither is possible, so many cases are excused, and the allowance for the others is [Plan.Slack].
// maintainers/reliability.md lists the excuses, and [Report.Cases] counts them.
//
// Package [history] checks overlap, crowd, token, claim, batch, round, visit, order, overstay, lateness, write, sighting,
// value, observer, stray, error, wait, serializability, lost, doubled and dirty. This package adds cases to some of these,
// and checks the others. Of sessions:
//
//	session     one was lost although no fault had hindered its renewals, or while only one of its two
//	            connections was silent, or after a short refusal
//	deadline    one relies on its lease for longer than the answered renewals and its margin allow
//	margin      a session or a hold ended later than the safety margin before the end of its lease
//	health      Session.Health disagrees with the time that is left
//	lease       the key of a lock, a candidate or a double barrier was put without the lease of its session
//	revoked     a lease outlived Close or RunLeader
//	succession  a key was deleted with which another client of its lease held, or a successor did not continue with it
//
// Of locks and elections:
//
//	notice      the context of a holder outlived its key for too long
//	hidden      Do, Lead or Held.Release did not report that the lock was lost
//	loss        a context or an error reports a loss that was none; a session outlived its revocation for too long
//	guard       IsOwner or IsLeader was true after the deletion of the key, or false during the hold
//	locked      a call returned ErrLocked although nobody was in its way
//	turn        a Locks or LocalMutex served a goroutine before an earlier one
//	served      goroutines passed a lock on for longer than they may
//	idle        a lock was free, but the next waiter did not get it in time
//	released    a key outlived a release that succeeded
//	handle      a handle claims an ownership that has ended, or denies one; a context outlives the release
//	run         work ran twice or not at all, or its result was dropped; RunLeader went on after its work had finished
//	closed      a Locks served a call or spared a holder's context after Close, or Close did not wait for a holder
//	stale       an observer did not report a leader, its value or a vacancy in time
//	status      a LeaderStatus disagrees with the work of RunLeader, or did not name the leader in time
//	barrier     Hold did not close a barrier
//	trace       the hooks of an acquisition or a session are incomplete, or out of order
//	cost        an operation that costs one call took longer than a round trip, or a try waited
//	request     etcd rejects a request as invalid
//	revived     a lock was held with a ticket that had ended, and that a restore has brought back
//	stuck       after a restore, a call waited although nobody held the lock and no other session was ahead
//
// Of transactions:
//
//	denied      a write was committed although its function failed, or the error says that it was not
//	starved     one did not commit although nothing was in its way
//	attempt     one read something else than it had read or written before; more or fewer ran than WithMaxAttempts allows
//
// After the faults:
//
//	liveness    a name could not be locked, nobody led, or nobody passed a double barrier
//	waiter      a call did not return although everybody ahead of it had left
//	latest      an observer, or a transaction that waits for a change, did not learn of the last value
//	hang        work went on after the end of its context
//	leftover    keys, leases or goroutines remained after the end of all sessions
//
// # Adding work
//
// Write a method of worker and give it a row in [Kinds], or in [Background] if it lasts as long as the run. If a new
// operation has to outlast faults, list its errors in history/errors.go. What is checked of every call when it returns is in
// promises.go, and of work under a lock in work.go. A new check counts each of its cases, with [Run.Judged] or
// [Run.Excused].
package workload
