package differential

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"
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

// Values that etcd accepts, although few programs use them.
var (
	names    = []string{"", "/", "\x00", "\xff", "a/\xff\xff", "-", "~r", strings.Repeat("n", 10_000)}
	values   = []string{"v0", "v1", "v2", "", "\x00\xff", strings.Repeat("v", 10_000)}
	ttls     = []int{1, min(clientv3.MaxLeaseTTL, math.MaxInt)}
	leaseIDs = []int64{0, math.MinInt64, -0x3b1d5c7e9a204f68, -2, 1, 0x10, math.MaxInt64}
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

func (s step) value() string { return values[s.arg%uint64(len(values))] }

func (s step) isOutage() bool { return slices.Contains(outageOps, s.op) }

func (s step) String() string {
	return fmt.Sprintf("session %d, handle %d: %s (%.10q)", s.session, s.handle, s.op, s.value())
}

// program is a sequence of steps on one lock or one election.
type program struct {
	election   bool
	namespaced bool
	name       string             // follows the name of the package, unless the namespace has that
	ttl        int                // of all sessions, in seconds
	leaseID    [maxSessions]int64 // which the program chooses for each lease of a session; 0: etcd chooses
	steps      []step
}

func generate(seed uint64) program {
	random := rand.New(rand.NewPCG(seed, 0))
	p := program{election: random.IntN(2) == 0, namespaced: random.IntN(2) == 0, name: "lock", ttl: usualTTL}
	ops := mutexOps
	if p.election {
		ops = electionOps
	}
	switch random.IntN(6) {
	case 0, 1: // not in all programs, because little happens without sessions
		ops = slices.Concat(ops, outageOps)
	case 2:
		p.ttl = ttls[random.IntN(len(ttls))]
	}
	if random.IntN(2) == 0 {
		p.name = names[random.IntN(len(names))]
	}
	if random.IntN(2) == 0 {
		for i, j := range random.Perm(len(leaseIDs))[:maxSessions] {
			p.leaseID[i] = leaseIDs[j]
		}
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
	lines := []string{fmt.Sprintf("election: %t, namespaced: %t, name: %.10q, TTL: %d, lease IDs: %x",
		p.election, p.namespaced, p.name, p.ttl, p.leaseID)}
	for _, s := range p.steps {
		lines = append(lines, s.String())
	}
	return strings.Join(lines, "\n\t")
}
