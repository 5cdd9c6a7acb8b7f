package differential

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
)

// op is something that a program does, or that happens to it.
type op string

const (
	// On a handle, which is a Mutex or an Election.
	acquire         op = "Acquire" // Lock or Campaign; the program continues while it waits
	acquireCanceled op = "AcquireWithCanceledContext"
	cancelWait      op = "CancelWait"
	release         op = "Release" // Unlock or Resign
	releaseCanceled op = "ReleaseWithCanceledContext"
	drop            op = "Drop" // replaces the handle without releasing it
	key             op = "Key"
	guard           op = "Guard" // evaluates IsOwner, or CreateRevision(Key()) = Rev()
	tryLock         op = "TryLock"
	proclaim        op = "Proclaim"
	leader          op = "Leader"
	rev             op = "Rev"
	resume          op = "ResumeElection" // replaces the handle with one that has the leader's key, of whichever session
	observeAndRun   op = "ObserveAndCampaign"

	// On a session.
	deleteKey    op = "DeleteKey" // by an operator
	revoke       op = "Revoke"    // by an operator
	expire       op = "OrphanAndExpire"
	closeSession op = "Close"
	adopt        op = "OrphanAndAdopt" // opens a session WithLease; existing handles keep the old one
	reopen       op = "NewSession"     // replaces a session whose lease is gone, and its handles

	transact op = "NewSTM"

	// On all sessions, for longer than the TTL.
	partition op = "Partition" // the leases expire meanwhile
	downtime  op = "Downtime"  // the server extends them when it starts again
)

// An op is drawn in proportion to how often it is listed.
var (
	commonOps = slices.Concat(
		slices.Repeat([]op{acquire, acquire, acquire, release, release, cancelWait, drop, key, guard, reopen}, 4),
		[]op{acquireCanceled, releaseCanceled, deleteKey, deleteKey, revoke, expire, closeSession, adopt, transact},
	)
	mutexOps    = slices.Concat(commonOps, slices.Repeat([]op{tryLock}, 5))
	electionOps = slices.Concat(
		commonOps, slices.Repeat([]op{proclaim, proclaim, leader, rev, resume, resume, observeAndRun, observeAndRun}, 2),
	)
	outageOps = []op{partition, downtime}
)

const (
	maxSessions       = 3
	handlesPerSession = 2
	stepsPerProgram   = 40
)

// step is one line of a program. A step that makes no sense in the current state does nothing, so
// every subsequence of a program is a program.
type step struct {
	op              op
	session, handle int
	arg             uint64 // determines the value of a candidate, the operations of a transaction, or the call in an outage
}

func (s step) value() string { return fmt.Sprint("v", s.arg%3) }

func (s step) isOutage() bool { return slices.Contains(outageOps, s.op) }

func (s step) String() string {
	return fmt.Sprintf("session %d, handle %d: %s (%s)", s.session, s.handle, s.op, s.value())
}

// program is a sequence of steps on one lock or one election.
type program struct {
	election   bool
	namespaced bool
	steps      []step
}

func generate(seed uint64) program {
	random := rand.New(rand.NewPCG(seed, 0))
	p := program{election: random.IntN(2) == 0, namespaced: random.IntN(2) == 0}
	ops := mutexOps
	if p.election {
		ops = electionOps
	}
	if random.IntN(3) == 0 { // not in all programs, because little happens without sessions
		ops = slices.Concat(ops, outageOps)
	}
	sessions, handles := 1+random.IntN(maxSessions), 1+random.IntN(handlesPerSession)
	for range stepsPerProgram {
		p.steps = append(p.steps, step{
			ops[random.IntN(len(ops))], random.IntN(sessions), random.IntN(handles), random.Uint64(),
		})
	}
	return p
}

// shrink removes steps from a program for as long as it fails.
func (p program) shrink(fails func(program) bool) program {
	for i := range slices.Backward(p.steps) {
		shorter := p
		shorter.steps = slices.Concat(p.steps[:i], p.steps[i+1:])
		if fails(shorter) {
			p = shorter
		}
	}
	return p
}

func (p program) String() string {
	lines := []string{fmt.Sprintf("election: %t, namespaced: %t", p.election, p.namespaced)}
	for _, s := range p.steps {
		lines = append(lines, s.String())
	}
	return strings.Join(lines, "\n\t")
}
