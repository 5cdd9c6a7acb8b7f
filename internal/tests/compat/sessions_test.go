package compat

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/goleak"
	"google.golang.org/grpc/codes"

	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
	"example.com/etcd/concurrency/internal/etcdtest/stackdump"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
	"example.com/etcd/concurrency/internal/tests/library"
)

var sessionRows = []row{
	{"S1", "Done closes before any other client can be given what the lease guarded", []part{
		{name: "cut off", run: cutOff, on: virtualServer, paths: remotePaths, upstream: "told late"},
		{name: "far away", run: cutOffFarAway, on: virtualServer, paths: remotePaths, upstream: "told late"},
		{name: "behind etcd's proxy", run: cutOffBehindProxy, on: virtualServer, paths: remotePaths, upstream: "told late"},
	}},
	{"S2", "the deadline runs from the Grant until the first renewal", []part{
		{run: stallAfterGrant, on: virtualServer, paths: remotePaths, upstream: "Done is open"},
	}},
	{"S3", "Ctx reports why the session ended, and is canceled before Done closes", []part{
		{name: "lost", run: causeLost, upstream: "the cause is context canceled"},
		{name: "expired", run: causeExpired, on: virtualServer, paths: remotePaths, upstream: "the cause is context canceled"},
		{name: "closed", run: causeClosed},
		{name: "orphaned", run: causeOrphaned},
	}},
	{"S4", "NewSession waits for etcd, leaks no lease, and rejects a lease that does not exist", []part{
		{name: "no such lease", run: noSuchLease, upstream: "returned <nil>"},
		{name: "no answer", run: noAnswer, on: virtualServer, paths: remotePaths},
		{name: "context", run: noAnswerContext, paths: remotePaths},
		{name: "gives back", run: givesBack, on: ownServer, upstream: "the lease is left"},
		{name: "client closed", run: clientClosed, on: realServer},
	}},
	{"S5", "Close is idempotent, and blocks no longer than the lease's TTL", []part{
		{name: "twice", run: closeTwice, upstream: "requested lease not found"},
		{name: "bounded", run: closeBounded, on: virtualServer, paths: remotePaths, upstream: "blocked"},
	}},
	{"S6", "nothing is left running after Close", []part{
		{run: nothingLeft, on: realServer, isolate: bothPackages},
	}},
	{"S7", "wrapped clients work: namespace, and the server's in-process client", []part{
		{run: wrappedClients, paths: directPath},
	}},
	{"S8", "an orphaned session still locks and elects", []part{
		{run: orphanLocks, form: eitherForm, pairs: true},
	}},
	{"S9", "sessions survive high latency, etcd's proxy and large numbers", []part{
		{name: "far away", run: farAway, on: virtualServer, paths: remotePaths},
		{name: "TTL 1 s behind etcd's proxy", run: behindProxy, on: virtualServer, paths: remotePaths},
		{name: "many", run: manySessions, on: virtualServer, paths: remotePaths},
	}},
	{"S10", "refused renewals are retried at most four times a second", []part{
		{name: "Unavailable", run: refusing(codes.Unavailable), on: virtualServer, paths: directPath, ordinaryOnly: true},
		{name: "Internal", run: refusing(codes.Internal), on: virtualServer, paths: directPath, ordinaryOnly: true},
		{name: "ResourceExhausted", run: refusing(codes.ResourceExhausted), on: virtualServer, paths: directPath, ordinaryOnly: true},
		{name: "Unknown", run: refusing(codes.Unknown), on: virtualServer, paths: directPath, ordinaryOnly: true},
		{name: "Unauthenticated", run: refusing(codes.Unauthenticated), on: virtualServer, paths: directPath, ordinaryOnly: true},
	}},
	{"S11", "after a pause beyond the deadline, the first Ctx.Err reports the end", []part{
		{run: pausedBeyondDeadline, on: realServer, paths: remotePaths, upstream: "contexts live after the pause", upstreamMayHold: true},
	}},
	{"S12", "WithLease(-1) is a session that has ended, without an error; Leader and Observe work on it", []part{
		{run: noPossibleLease},
	}},
}

// trials is how often a case whose fault strikes by chance is tried: the number in
// TRIALS, or the default.
func trials(byDefault int) int {
	n, err := strconv.Atoi(os.Getenv("TRIALS"))
	if err != nil || n <= 0 {
		return byDefault
	}
	return n
}

// cutOff cuts holders off at random phases of their renewal. A third of upstream's
// at least are told too late: in 48 trials none would be with a probability of 1e-8.
func cutOff(e *env) error {
	return e.cutOff(48, func() trial { return e.inTime(0) })
}

// cutOffFarAway has round trips of 10, 30 and 50 % of the TTL.
func cutOffFarAway(e *env) error {
	return e.cutOff(48, func() trial {
		const ttl = 4 // there is little time between the late answers
		trips := []int{10, 30, 50}
		t := e.inTime(ttl * time.Second * time.Duration(trips[rand.IntN(len(trips))]) / 100)
		t.ttl = ttl
		return t
	})
}

func cutOffBehindProxy(e *env) error { return e.cutOff(48, e.behind) }

func (e *env) cutOff(n int, prepare func() trial) error {
	n = trials(n)
	rival := e.session(e.client(), library.SessionOptions{})
	var late atomic.Int32
	var trouble error
	var once sync.Once
	const abreast = 32
	turns := make(chan struct{}, abreast)
	var wg sync.WaitGroup
	for i := range n {
		t := prepare()
		t.name, t.how, t.rival = fmt.Sprintf("%s/%d", e.name, i), i%3, rival
		if n >= 100 && i%2 == 1 {
			t.ttl = 5
		}
		wg.Go(func() {
			turns <- struct{}{}
			defer func() { <-turns }()
			told, err := t.run(e)
			switch {
			case err != nil:
				once.Do(func() { trouble = err })
			case !told:
				late.Add(1)
			}
		})
	}
	wg.Wait()
	e.must(trouble)
	e.Logf("%d of %d holders were notified late", late.Load(), n)
	if late.Load() > 0 {
		return errors.New("told late")
	}
	return nil
}

// trial is one holder that is cut off, and how.
type trial struct {
	name   string
	ttl    int
	how    int
	client *clientv3.Client
	// connected is called when the client has connected, and before there is a session.
	connected func()
	cuts      [3]func() // each cuts the holder off in another way
	rival     library.Session
}

// proxied returns a client whose renewals go through etcd's proxy, and the faults before the proxy.
func (e *env) proxied() (*clientv3.Client, *fault.Faults) {
	backend, _ := e.remote()
	faults, opts := fault.Intercept()
	c, _ := e.remote(append(opts, etcdtest.ProxiedRenewals(e, backend))...)
	return c, faults
}

// behind is a trial behind etcd's proxy. No renewal gets through any more, or no response, or all
// are refused.
func (e *env) behind() trial {
	c, faults := e.proxied()
	return trial{
		ttl: 2, client: c, connected: func() { e.bubble.Sleep(rand.N(time.Second)) },
		cuts: [3]func(){
			func() { faults.HoldAll(fault.KeepAliveOnce) },
			func() { faults.HoldAnswers(fault.KeepAliveOnce) },
			func() { faults.Refuse(fault.KeepAliveOnce, 1e6, codes.Unavailable, "away") },
		},
	}
}

// inTime is a trial with that round trip. Nothing gets through any more, or the
// connection breaks first, or it breaks and everything is refused from then on.
func (e *env) inTime(trip time.Duration) trial {
	c, n := e.remote()
	return trial{
		ttl: 2, client: c, connected: func() {
			n.SetRoundTrip(virtual.RoundTrip{Min: trip, Max: trip})
			e.bubble.Sleep(rand.N(time.Second)) // the server looks for expired leases at fixed times
		},
		cuts: [3]func(){
			func() { n.Stall(time.Hour) },
			func() { n.Cut(); n.Stall(time.Hour) },
			func() { n.Set("refused-Unavailable", 1); n.Cut() },
		},
	}
}

// run reports whether the holder was told before its rival got the lock.
func (t trial) run(e *env) (bool, error) {
	if err := connect(e, t.client); err != nil {
		return false, err
	}
	t.connected()
	holder, err := e.lib.Open(t.client, library.SessionOptions{TTL: t.ttl})
	if err != nil {
		return false, err
	}
	if err := holder.NewMutex(t.name).Lock(e.Context()); err != nil {
		return false, err
	}
	var told bool
	call := etcdtest.Go(func() error {
		err := t.rival.NewMutex(t.name).Lock(e.Context())
		told = closed(holder.Done())
		return err
	})
	if returned(call, rand.N(time.Duration(t.ttl)*time.Second)) {
		return false, errors.New("the lock was lost before the holder was cut off")
	}
	t.cuts[t.how]()
	if err := ends(call, time.Minute, nil); err != nil {
		return false, fmt.Errorf("the rival's Lock: %w", err)
	}
	return told, nil
}

func stallAfterGrant(e *env) error {
	const ttl = 2
	client, network := e.remote()
	e.faultsOf(client).After(fault.Grant, 1, func(error) { network.Stall(time.Hour) })
	s := e.session(client, library.SessionOptions{TTL: ttl})
	granted := time.Now()
	if !closes(s.Done(), ttl*time.Second) {
		return fmt.Errorf("Done is open %v after the grant of %d s", time.Since(granted).Round(time.Millisecond), ttl)
	}
	return nil
}

// told is nil when the session ends within d with the cause want.
func told(s library.Session, d time.Duration, want error) error {
	if !closes(s.Done(), d) {
		return fmt.Errorf("Done is open after %v", d)
	}
	if s.Ctx().Err() == nil {
		return errors.New("Done is closed, Ctx lives")
	}
	if cause := context.Cause(s.Ctx()); !errors.Is(cause, want) {
		return fmt.Errorf("the cause is %v, not %v", cause, want)
	}
	return nil
}

func causeLost(e *env) error {
	p := e.party(partyOptions{ttl: 2})
	p.revoke()
	<-p.session.Ctx().Done()
	return told(p.session, ample, e.lib.ErrSessionExpired)
}

func causeExpired(e *env) error {
	p := e.party(partyOptions{ttl: 2, proxy: true})
	p.network.Stall(time.Hour)
	<-p.session.Ctx().Done()
	return told(p.session, ample, e.lib.ErrSessionExpired)
}

func causeClosed(e *env) error {
	s := e.party(partyOptions{}).session
	e.must(s.Close())
	return told(s, e.soon(), context.Canceled)
}

func causeOrphaned(e *env) error {
	s := e.party(partyOptions{}).session
	s.Orphan()
	if err := told(s, e.soon(), context.Canceled); err != nil {
		return err
	}
	resp, err := e.plain.TimeToLive(e.Context(), s.Lease())
	if err != nil || resp.TTL <= 0 {
		return fmt.Errorf("the lease does not live: %v, %w", resp, err)
	}
	return nil
}

func noSuchLease(e *env) error {
	_, err := e.lib.Open(e.client(), library.SessionOptions{Lease: 4711})
	if err != rpctypes.ErrLeaseNotFound {
		return fmt.Errorf("returned %v", err)
	}
	return nil
}

// silent returns a client whose server never responds.
func (e *env) silent() *clientv3.Client {
	client, stall := e.stallable()
	stall(time.Hour)
	return client
}

func noAnswer(e *env) error {
	const ttl = 2
	client := e.silent()
	call := etcdtest.Go(func() error {
		_, err := e.lib.Open(client, library.SessionOptions{TTL: ttl})
		return err
	})
	if returned(call, 5*ttl*time.Second) {
		return fmt.Errorf("returned %w", call.Err())
	}
	return nil
}

func noAnswerContext(e *env) error {
	ctx, cancel := context.WithTimeout(e.Context(), dwell)
	defer cancel()
	client := e.silent()
	call := etcdtest.Go(func() error {
		_, err := e.lib.Open(client, library.SessionOptions{Ctx: ctx})
		return err
	})
	return ends(call, dwell+e.soon(), context.DeadlineExceeded)
}

// The context ends when the lease has been granted.
func givesBack(e *env) error {
	client := e.client()
	ctx, cancel := context.WithCancel(e.Context())
	defer cancel()
	before, err := e.plain.Leases(e.Context())
	e.must(err)
	e.faultsOf(client).After(fault.Grant, 1, func(err error) {
		if err == nil {
			cancel()
		}
	})
	s, err := e.lib.Open(client, library.SessionOptions{Ctx: ctx})
	if err == nil {
		// A session whose context ended while it was opened. Its Close can't revoke.
		_ = s.Close()
	}
	if ctx.Err() == nil {
		return fmt.Errorf("the case did not work: no lease was granted: %w", err)
	}

	after, err := e.plain.Leases(e.Context())
	e.must(err)
	for _, lease := range after.Leases {
		if !slices.Contains(before.Leases, lease) {
			return errors.New("the lease is left")
		}
	}
	return nil
}

func clientClosed(e *env) error {
	client, err := etcdtest.NewClient(e.cluster.Endpoints()...)
	e.must(err)
	e.must(client.Close())
	open := func(o library.SessionOptions) error {
		call := etcdtest.Go(func() error {
			_, err := e.lib.Open(client, o)
			return err
		})
		return ends(call, e.soon(), context.Canceled)
	}
	if err := open(library.SessionOptions{}); err != nil || !ours(e.lib) {
		return err
	}
	return open(library.SessionOptions{Ctx: e.Context()})
}

func closeTwice(e *env) error {
	p := e.party(partyOptions{})
	if err := cmp.Or(p.session.Close(), p.session.Close()); err != nil {
		return err
	}
	if n := p.faults.Count(fault.Revoke); n != 1 {
		return fmt.Errorf("%d revocations", n)
	}
	return nil
}

func closeBounded(e *env) error {
	const ttl = 2
	client, stall := e.stallable()
	lease, err := e.plain.Grant(e.Context(), ttl)
	e.must(err)
	s := e.session(client, library.SessionOptions{Lease: lease.ID})
	stall(time.Hour)
	for range 2 {
		call := etcdtest.Go(s.Close)
		if !returned(call, ttl*time.Second+e.soon()) {
			return errors.New("blocked")
		}
		if call.Err() != context.DeadlineExceeded {
			return fmt.Errorf("returned %w", call.Err())
		}
	}
	return nil
}

// nothingLeft uses everything, gives up some of it, and looks for what is left.
// Alone in its process, because it looks at all goroutines.
func nothingLeft(e *env) error {
	client := e.client()
	before := goleak.IgnoreCurrent()
	s := e.session(client, library.SessionOptions{})
	holder := e.session(client, library.SessionOptions{})
	e.must(holder.NewMutex(e.name).Lock(e.Context()))
	ctx, cancel := context.WithCancel(e.Context())
	defer cancel()
	observed := s.NewElection(e.name + "-e").Observe(ctx)
	m := s.NewMutex(e.name)
	waiting := etcdtest.Go(func() error { return m.Lock(ctx) })
	campaign := s.NewElection(e.name + "-e")
	e.must(campaign.Campaign(ctx, "a"))
	next(observed, ample)
	e.waitKeys(2)
	if leftOver(before) == nil {
		return errors.New("the case did not work: no goroutine of the package is found while it works")
	}
	cancel()
	e.must(ends(waiting, e.soon(), context.Canceled))
	e.must(s.Close())
	e.must(holder.Close())
	return leftOver(before)
}

// inEitherPackage reports whether the function with that full name is part of this library or of upstream's package.
func inEitherPackage(function string) bool {
	return stackdump.InLibrary(function) || strings.HasPrefix(function, "go.etcd.io/etcd/client/v3/concurrency.")
}

// leftOver returns an error if a goroutine of a package remains. Those of the client and the server may.
func leftOver(ignore goleak.Option) error {
	err := goleak.Find(ignore)
	if err != nil && !slices.ContainsFunc(strings.Fields(err.Error()), inEitherPackage) {
		return nil
	}
	return err
}

func wrappedClients(e *env) error {
	for _, path := range []path{namespaced, inProcess} {
		if path == inProcess && external() {
			continue
		}
		one := *e
		one.path, one.name = path, e.name+string(path)
		one.plain = one.client()
		if err := errors.Join(everything(&one)...); err != nil {
			return fmt.Errorf("%s: %w", path, err)
		}
		if path == namespaced && one.value("v") != "a1" {
			return errors.New("the key is not in the namespace")
		}
	}
	return nil
}

// everything is a round through the package.
func everything(e *env) (errs []error) {
	e.form = lock
	errs = append(errs, unlockLost(e))
	e.name += "-e"
	e.form = candidacy
	errs = append(errs, middleLeaves(e))
	_, err := e.lib.Transact(e.plain, func(s library.STM) error {
		s.Put("v", "a"+strconv.Itoa(1+len(s.Get(e.name))))
		return nil
	}, library.TxnOptions{})
	return append(errs, err)
}

func orphanLocks(e *env) error {
	holder, waiter := e.party(partyOptions{}), e.party(partyOptions{})
	holder.session.Orphan()
	waiter.session.Orphan()
	if err := holder.acquire(e.Context()); err != nil {
		return fmt.Errorf("without a wait: %w", err)
	}
	call := waiter.queue(e.Context(), 2)
	e.must(holder.release(e.Context()))
	if err := ends(call, ample, nil); err != nil {
		return fmt.Errorf("with a wait: %w", err)
	}
	return nil
}

// connect makes the first call of a client, by which it connects.
func connect(e *env, c *clientv3.Client) error {
	_, err := c.Get(e.Context(), e.name)
	return err
}

// lasts is nil if the session lives for so long.
func lasts(s library.Session, d time.Duration) error {
	began := time.Now()
	if closes(s.Done(), d) {
		return fmt.Errorf("the session ended after %v", time.Since(began).Round(time.Millisecond))
	}
	return nil
}

// farAway has sessions with round trips of 10 to 55 % of the TTL.
func farAway(e *env) error {
	const ttl = 6
	var calls []*etcdtest.Call
	for _, percent := range []int{10, 30, 50, 55} {
		client, network := e.remote()
		e.must(connect(e, client))
		trip := ttl * time.Second * time.Duration(percent) / 100
		network.SetRoundTrip(virtual.RoundTrip{Min: trip, Max: trip})
		calls = append(calls, etcdtest.Go(func() error {
			s, err := e.lib.Open(client, library.SessionOptions{TTL: ttl})
			if err == nil {
				err = lasts(s, 30*ttl*time.Second)
			}
			if err != nil {
				return fmt.Errorf("%d %%: %w", percent, err)
			}
			return nil
		}))
	}
	var failed []error
	for _, call := range calls {
		<-call.Done()
		failed = append(failed, call.Err())
	}
	return errors.Join(failed...)
}

// Upstream's sessions of one second end there.
func behindProxy(e *env) error {
	ttl := 1
	if !ours(e.lib) {
		ttl = 4
	}
	client, _ := e.proxied()
	return lasts(e.session(client, library.SessionOptions{TTL: ttl}), time.Minute)
}

// manySessions are opened some at a time, as programs do.
func manySessions(e *env) error {
	const ttl, n, abreast = 6, 500, 16
	client := e.client()
	all := make([]library.Session, n)
	var wg sync.WaitGroup
	for worker := range abreast {
		wg.Go(func() {
			for i := worker; i < n; i += abreast {
				all[i], _ = e.lib.Open(client, library.SessionOptions{TTL: ttl})
			}
		})
	}
	wg.Wait()
	e.must(lasts(e.session(client, library.SessionOptions{}), 2*ttl*time.Second))
	lost := 0
	for _, s := range all {
		if s == nil || closed(s.Done()) {
			lost++
		}
	}
	if lost > 0 {
		return fmt.Errorf("%d of %d are lost", lost, n)
	}
	return nil
}

func closed(ch <-chan struct{}) bool {
	select {
	case <-ch:
		return true
	default:
		return false
	}
}

// refusing has a server that refuses streams of renewals with the code.
func refusing(code codes.Code) func(*env) error {
	return func(e *env) error {
		const sessions, seconds = 20, 5
		client, network := e.remote()
		var all []library.Session
		for range sessions {
			all = append(all, e.session(client, library.SessionOptions{TTL: 10}))
		}
		refusal := "refused-" + code.String()
		network.SetScope(virtual.RenewalsOnly)
		network.Set(refusal, 1)
		network.Cut()
		etcdtest.Eventually(e, func() bool { return e.bubble.Faults()[refusal] > 0 }, "the first renewal is refused")
		time.Sleep(seconds * time.Second)
		if n := e.bubble.Faults()[refusal]; n > 4*seconds {
			return fmt.Errorf("%d attempts in %d s", n, seconds)
		}
		network.Calm()
		time.Sleep(time.Minute)
		for _, s := range all {
			if closed(s.Done()) && ours(e.lib) { // upstream's end on some codes
				return errors.New("a session has not survived")
			}
		}
		return nil
	}
}

// The environment of a process that is paused: its server, and the library that it uses.
const (
	pausedServer  = "COMPAT_PAUSED"
	pausedLibrary = "COMPAT_PAUSED_LIBRARY"
)

// pausedBeyondDeadline stops a process for longer than the TTL. It counts, as the first thing that it
// does afterwards, the contexts of sessions that live.
func pausedBeyondDeadline(e *env) error {
	cmd := exec.CommandContext(e.Context(), os.Args[0], "-test.run=^TestPaused$")
	etcdtest.DieWithParent(cmd)
	// On one processor the count goes on where the pause began, before any timer runs, unless the
	// runtime preempts it just then.
	cmd.Env = append(os.Environ(), "GOMAXPROCS=1",
		pausedServer+"="+e.cluster.Endpoint(0), pausedLibrary+"="+e.lib.Name)
	out, err := cmd.StdoutPipe()
	e.must(err)
	e.must(cmd.Start())
	defer cmd.Wait()
	defer cmd.Process.Kill()
	said := bufio.NewScanner(out)
	if !said.Scan() || said.Text() != "open" {
		return fmt.Errorf("the process said %q", said.Text())
	}
	e.must(etcdtest.Suspend(cmd.Process))
	closes(e.Context().Done(), (pausedTTL+2)*time.Second)
	e.must(etcdtest.Resume(cmd.Process))
	for said.Scan() {
		if left, ok := strings.CutPrefix(said.Text(), "alive: "); ok {
			if left != "0" {
				return fmt.Errorf("%s of %d contexts live after the pause", left, pausedSessions)
			}
			return nil
		}
	}
	return errors.New("the process ended")
}

const pausedTTL, pausedSessions = 10, 64

// TestPaused is what the process does.
func TestPaused(t *testing.T) {
	endpoint := os.Getenv(pausedServer)
	if endpoint == "" {
		return
	}
	lib := library.Upstream
	if os.Getenv(pausedLibrary) == library.Here.Name {
		lib = library.Here
	}
	c := etcdtest.Dial(t, endpoint)
	var all []library.Session
	for range pausedSessions {
		s, err := lib.Open(c, library.SessionOptions{TTL: pausedTTL})
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, s)
	}
	// Looks at the clock all the time, so that nothing comes between the pause and the count.
	last := time.Now()
	fmt.Println("open")
	for {
		now := time.Now()
		if now.Sub(last) > pausedTTL*time.Second {
			break
		}
		last = now
	}
	alive := 0
	for _, s := range all {
		if s.Ctx().Err() == nil {
			alive++
		}
	}
	fmt.Printf("alive: %d\n", alive)
}

func noPossibleLease(e *env) error {
	s, err := e.lib.Open(e.client(), library.SessionOptions{Lease: -1})
	if err != nil {
		return err
	}
	if !closes(s.Done(), ample) || s.Ctx().Err() == nil {
		return errors.New("Done is open")
	}
	s.Orphan()
	observer := s.NewElection(e.name)
	if _, err := observer.Leader(e.Context()); err != e.lib.ErrElectionNoLeader {
		return fmt.Errorf("Leader returned %w", err)
	}
	leader := e.session(e.client(), library.SessionOptions{}).NewElection(e.name)
	e.must(leader.Campaign(e.Context(), "a"))
	if resp, err := observer.Leader(e.Context()); err != nil || string(resp.Kvs[0].Key) != leader.Key() {
		return fmt.Errorf("Leader returned %v, %w", resp, err)
	}
	ctx, cancel := context.WithCancel(e.Context())
	defer cancel()
	if seen := next(observer.Observe(ctx), ample); seen != "a" {
		return fmt.Errorf("observed %s", seen)
	}
	return nil
}
