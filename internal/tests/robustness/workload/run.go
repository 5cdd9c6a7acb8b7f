package workload

import (
	"context"
	"fmt"
	"hash/fnv"
	"math"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"example.com/etcd/concurrency/internal/retry"
	"example.com/etcd/concurrency/internal/tests/library"
	"example.com/etcd/concurrency/internal/tests/robustness/history"
)

// The prefixes of all keys of a run.
const (
	queues    = "queue/"    // of locks, elections and barriers
	meetings  = "meeting/"  // double barriers
	guarded   = "guarded/"  // written under the guard of an ownership
	registers = "register/" // read and written by transactions
	alarms    = "alarm/"    // for transactions that wait until the value changes

	locks    = queues + "lock-" // that all nodes use
	free     = queues + "free-" // locks that only one node uses
	waves    = queues + "wave-" // locks that are taken several at a time
	barriers = queues + "barrier-"
)

// Host is where a run happens: one server or a cluster, in virtual or in real time.
type Host interface {
	// Connect returns a new client. The run closes it.
	Connect(name string, opts ...grpc.DialOption) (*clientv3.Client, error)
	// ConnectBeside returns a new client that has ctx as its Config.Context, and meets the faults of a node.
	ConnectBeside(ctx context.Context, node string, opts ...grpc.DialOption) (*clientv3.Client, error)
	// Revision returns the revision of the store, or false if no server answers.
	Revision() (rev int64, ok bool)
	// LeaseTTL returns how long a lease has left, in whole seconds, negative if it does not exist. It returns false if
	// the host can't tell for this very moment.
	LeaseTTL(id clientv3.LeaseID) (left time.Duration, ok bool)
	// Expiry returns the earliest time at which a lease can expire, given the renewals that were answered so far. It
	// returns false if the host does not observe them.
	Expiry(id clientv3.LeaseID) (at time.Time, ok bool)
	// Delay returns how long the latest transaction took from the client to the store, 0 if that is not known.
	Delay() time.Duration
}

// Run is one execution of a [Plan].
type Run struct {
	Host
	Plan  Plan
	Nodes []*Node
	// Operator is a client at which no fault is aimed, though it meets those of the servers.
	Operator *clientv3.Client

	rec     *history.Recorder
	audit   *auditor
	proxy   *proxy
	calm    chan struct{} // closed when the faults are over
	resting chan struct{} // closed when workers must not begin anything new
	lasted  time.Duration
	stacks  string // of all goroutines, if something has not ended in time

	led     atomic.Int64   // functions that RunLeader has run
	backoff atomic.Int64   // when the latest one of WithRestart may have begun, or 0
	met     atomic.Int64   // participants that have left a double barrier
	streams atomic.Int64   // calls of Observe and Leaders
	steps   atomic.Int64   // calls that the functions of transactions have made
	turns   []atomic.Int64 // by demand

	mu         sync.Mutex // guards the fields below
	violations []history.Violation
	tally      history.Tally
	deferred   []func() // checks that need to know all faults
	endings    []ending
	followed   []followed
	glances    []glance
	refusals   []refusal
	evicted    map[int64][]eviction // by lease
	revoked    map[int64]revocation
	orphaned   map[int64][]time.Duration // by lease, when its sessions were
	unknown    map[position][]revisions  // at which a key may have been created without the knowledge of its session
	denied     map[[2]string]string      // writes by key and value, and the error that says they were not committed

	// By ticket of a LocalMutex, since when sessions may have measured releases.
	measuring map[history.Ticket]time.Duration
}

// New connects the operator and the nodes, of which node i uses the package libs[i]. The times of the run count from since.
func New(host Host, p Plan, since time.Time, libs ...library.Library) (*Run, error) {
	r := &Run{
		Host: host, Plan: p, rec: history.NewRecorderSince(since), tally: history.Tally{},
		calm: make(chan struct{}), resting: make(chan struct{}),
		evicted: map[int64][]eviction{}, revoked: map[int64]revocation{}, orphaned: map[int64][]time.Duration{},
		unknown: map[position][]revisions{}, denied: map[[2]string]string{}, measuring: map[history.Ticket]time.Duration{},
	}
	r.turns = make([]atomic.Int64, len(p.Demands))
	r.audit = newAuditor(r.rec, host.Delay)
	if p.Fleet != nil {
		r.audit.standings = newStandings(r.election(0), r.rec)
	}
	r.proxy = &proxy{Run: r, rnd: r.Rand("proxy")}
	var err error
	if r.Operator, err = host.Connect("operator"); err != nil {
		return nil, err
	}
	p.UseNamespace(r.Operator)
	for i, lib := range libs {
		n := &Node{
			Run: r, Conditions: newConditions(p.exact()), Name: fmt.Sprintf("client-%d", i), lib: lib,
			who: history.Who{Client: p.FirstClient + i, Package: lib.Name}, pending: map[*pendingCall]bool{},
		}
		if n.client, err = host.Connect(n.Name, n.dialOptions()...); err != nil {
			r.Close()
			return nil, err
		}
		p.Apply(n.client)
		r.Nodes = append(r.Nodes, n)
	}
	return r, nil
}

// Live lets all nodes work while disturb causes faults, and checks the promises for quiet times when it has returned.
// All faults must be over by then.
func (r *Run) Live(disturb func()) {
	for _, n := range r.Nodes {
		n.start()
	}
	disturb()
	close(r.calm)
	r.finish()
}

// Work lets all nodes work until ctx ends. It checks nothing at the end.
func (r *Run) Work(ctx context.Context) {
	for _, n := range r.Nodes {
		n.start()
	}
	<-ctx.Done()
	for _, n := range r.Nodes {
		n.stop()
		n.workers.Wait()
		n.background.Wait()
	}
}

// Now returns the time since the beginning.
func (r *Run) Now() time.Duration { return r.rec.Now() }

// Record adds a fault to the history.
func (r *Run) Record(f history.Fault) { r.rec.Add(history.Record{Fault: &f}) }

// Rand returns a source of random numbers that depends on the seed and the name only. With a source for each purpose, no
// goroutine changes what another one draws.
func (r *Run) Rand(name string) *rand.Rand {
	h := fnv.New64a()
	h.Write([]byte(name))
	return rand.New(rand.NewPCG(r.Plan.Seed, h.Sum64()))
}

// Violate reports a violation by the package under test.
func (r *Run) Violate(property, format string, args ...any) {
	r.violate(r.Plan.Subject, property, r.Now(), format, args...)
}

func (r *Run) violate(pkg, property string, at time.Duration, format string, args ...any) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.violations = append(r.violations, violation(pkg, property, at, format, args...))
}

func violation(pkg, property string, at time.Duration, format string, args ...any) history.Violation {
	return history.Violation{Property: property, Package: pkg, At: at, Text: fmt.Sprintf(format, args...)}
}

func (r *Run) lock(i int) string     { return fmt.Sprint(locks, i) }
func (r *Run) election(i int) string { return fmt.Sprintf("%selection-%d", queues, i) }

// runElection is the election of all calls of RunLeader.
const runElection = queues + "run"

// names returns the names of all locks and elections.
func (r *Run) names() (names []string) {
	for i := range r.Plan.Locks {
		names = append(names, r.lock(i))
	}
	for i := range r.Plan.Elections {
		names = append(names, r.election(i))
	}
	return append(names, runElection)
}

// Node is a client with its workers and background work.
type Node struct {
	*Run
	*Conditions
	Name string

	lib    library.Library
	who    history.Who
	client *clientv3.Client
	signal context.Context // of a process, see process.go; otherwise nil

	workers, background sync.WaitGroup
	stop                context.CancelFunc
	leads               bool         // calls RunLeader
	holding             atomic.Int64 // holds that are in progress
	bursting            atomic.Int64 // bursts of Mutex calls that are in progress or have just ended

	pendingMu sync.Mutex // guards the fields below
	pending   map[*pendingCall]bool
	latests   []*latest
}

func (n *Node) dialOptions() []grpc.DialOption {
	if !n.here() {
		return nil
	}
	return []grpc.DialOption{grpc.WithChainUnaryInterceptor(n.passProxy, n.recordObserverReads)}
}

// start begins the work.
func (n *Node) start() {
	ctx, cancel := context.WithCancel(context.Background())
	n.stop = cancel
	for i := range n.Plan.Workers {
		w := &worker{Node: n, rnd: n.rand("worker", i), index: i, kinds: kindsFor(n.lib, n.Plan.Kinds)}
		n.workers.Go(func() { w.work(ctx) })
	}
	if n.here() && n.who.Client < n.Plan.Replicas {
		w := &worker{Node: n, rnd: n.rand("processes", 0)}
		n.workers.Go(func() { w.deploy(ctx) })
	}
	for i, b := range n.Plan.Background {
		w := &worker{Node: n, rnd: n.rand(b.Name, i), index: 100 + i}
		if b.Here && !n.here() || b.Few && w.rnd.IntN(2) == 0 {
			continue
		}
		n.leads = n.leads || b.Leads
		n.background.Go(func() { b.do(w, ctx) })
	}
}

func (n *Node) rand(who string, i int) *rand.Rand {
	return n.Rand(fmt.Sprintf("%s of %s, %d", who, n.Name, i))
}

// Holds reports whether a worker of the node holds a lock or leads.
func (n *Node) Holds() bool { return n.holding.Load() > 0 }

// here reports whether the node uses this package, and not upstream's.
func (n *Node) here() bool { return n.lib.Name == library.Here.Name }

func (n *Node) violate(property, format string, args ...any) {
	n.violateAt(property, n.Now(), format, args...)
}

func (n *Node) violateAt(property string, at time.Duration, format string, args ...any) {
	n.Run.violate(n.lib.Name, property, at, "%v: %s", n.who, fmt.Sprintf(format, args...))
}

// Pause waits and reports whether ctx still lives.
func Pause(ctx context.Context, d time.Duration) bool {
	retry.Sleep(ctx, d)
	return ctx.Err() == nil
}

func closed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// between draws a duration.
func between(rnd *rand.Rand, from, to time.Duration) time.Duration {
	return from + time.Duration(rnd.Int64N(int64(to-from)))
}

func pick[T any](rnd *rand.Rand, list []T) T { return list[rnd.IntN(len(list))] }

// forever is the end of a span that does not end.
const forever = time.Duration(math.MaxInt64)
