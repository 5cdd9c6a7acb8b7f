package concurrencytest_test

import (
	"context"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
)

// This file has election loops, with and without flaws, for the tests of TestElectionLoop.

type job = func(context.Context) error

func runLeader(ctx context.Context, client *clientv3.Client, name string, work job) error {
	return concurrency.RunLeader(ctx, client, election, name, work, concurrency.WithTTL(30), concurrency.WithRestart(func(error) {}))
}

func neverWork(context.Context, *clientv3.Client, string, job) error { return nil }

func ignoreShutdown(ctx context.Context, client *clientv3.Client, name string, work job) error {
	return runLeader(context.WithoutCancel(ctx), client, name, work)
}

func workThroughShutdown(ctx context.Context, client *clientv3.Client, name string, work job) error {
	lead := func(_ context.Context, e *concurrency.Election) error { return work(e.Ctx()) }
	return concurrency.RunLeader(ctx, client, election, name, lead, concurrency.WithTTL(30))
}

func stopLate(ctx context.Context, client *clientv3.Client, name string, work job) error {
	const safetyMargin = 5 * time.Second
	return runLeader(ctx, client, name, func(leading context.Context) error {
		late, cancel := context.WithCancel(ctx)
		context.AfterFunc(leading, func() { time.AfterFunc(safetyMargin+time.Second, cancel) })
		return work(late)
	})
}

func stepDown(ctx context.Context, client *clientv3.Client, name string, work job) error {
	return runLeader(ctx, client, name, func(ctx context.Context) error {
		term, cancel := context.WithTimeout(ctx, 20*time.Second)
		defer cancel()
		work(term)
		return ctx.Err()
	})
}

// workBriefly has the shortest terms that count.
func workBriefly(ctx context.Context, client *clientv3.Client, name string, work job) error {
	return runLeader(ctx, client, name, func(leading context.Context) error {
		term, cancel := context.WithTimeout(leading, 100*time.Millisecond)
		defer cancel()
		work(term)

		select {
		case <-time.After(time.Minute):
		case <-leading.Done():
		}
		return nil
	})
}

func resignBeforeStopping(ctx context.Context, client *clientv3.Client, name string, work job) error {
	return runLeader(ctx, client, name, func(leading context.Context) error {
		term, cancel := context.WithTimeout(ctx, 101*time.Second)
		go func() {
			defer cancel()
			work(term)
		}()
		select {
		case <-time.After(100 * time.Second):
		case <-leading.Done():
			cancel()
		}
		return nil
	})
}

// workFor returns a loop that steps down after each term of that length, and ignores the end of its session until then.
func workFor(length time.Duration) loopFunc {
	return func(ctx context.Context, client *clientv3.Client, name string, work job) error {
		return runLeader(ctx, client, name, func(context.Context) error {
			term, cancel := context.WithTimeout(ctx, length)
			defer cancel()
			work(term)
			return nil
		})
	}
}

// runEachMinute calls work for a second in each minute, and records each run in etcd. It returns when ctx is done.
func runEachMinute(ctx context.Context, client *clientv3.Client, work job) error {
	for ctx.Err() == nil {
		run, cancel := context.WithTimeout(ctx, time.Second)
		work(run)
		cancel()
		go client.Put(ctx, "last run", "")

		select {
		case <-time.After(59 * time.Second):
		case <-ctx.Done():
		}
	}
	return ctx.Err()
}

func runWhileLeading(ctx context.Context, client *clientv3.Client, name string, work job) error {
	return runLeader(ctx, client, name, func(leading context.Context) error { return runEachMinute(leading, client, work) })
}

// runForEver never looks at its session again, but its runs are too short to overlap with those of a second leader.
func runForEver(ctx context.Context, client *clientv3.Client, name string, work job) error {
	return runLeader(ctx, client, name, func(context.Context) error { return runEachMinute(ctx, client, work) })
}

// runUntilReplaced stops its periodic job when it sees another leader, which it can't while it is cut off.
func runUntilReplaced(ctx context.Context, client *clientv3.Client, name string, work job) error {
	return runLeader(ctx, client, name, func(context.Context) error {
		term, stop := context.WithCancel(ctx)
		go stopWhenReplaced(term, client, election, name, stop)
		return runEachMinute(term, client, work)
	})
}

// flapAfterALoss uses one channel for the losses of all terms. Once that is closed, each term ends at once.
func flapAfterALoss(ctx context.Context, client *clientv3.Client, name string, work job) error {
	lost := make(chan struct{})
	reportLoss := sync.OnceFunc(func() { close(lost) })
	return runLeader(ctx, client, name, func(leading context.Context) error {
		context.AfterFunc(leading, reportLoss)
		go work(leading)
		time.Sleep(10 * time.Millisecond)
		<-lost
		return nil
	})
}

// restAndGiveUp ends when Campaign fails. Its standby is in Campaign for most of a term, but not at the start of one.
func restAndGiveUp(ctx context.Context, client *clientv3.Client, name string, work job) error {
	for ; ctx.Err() == nil; time.Sleep(30 * time.Second) {
		s, err := concurrency.NewSession(client, concurrency.WithTTL(30), concurrency.WithContext(ctx))
		if err != nil {
			continue
		}

		e := concurrency.NewElection(s, election)
		if err := e.Campaign(s.Ctx(), name); err != nil {
			return err
		}
		term, cancel := context.WithTimeout(e.Ctx(), 2*time.Minute)
		work(term)
		cancel()
		s.Close()
	}
	return nil
}

// runAfterTheTerm is safe, because the context of its last run is done already.
func runAfterTheTerm(ctx context.Context, client *clientv3.Client, name string, work job) error {
	return runLeader(ctx, client, name, func(leading context.Context) error {
		runEachMinute(leading, client, work)
		time.AfterFunc(30*time.Second, func() { work(leading) })
		return nil
	})
}

type loopFunc = func(context.Context, *clientv3.Client, string, job) error

func leaveGoroutine(loop loopFunc) loopFunc {
	return func(ctx context.Context, client *clientv3.Client, name string, work job) error {
		go func() { select {} }()
		return loop(ctx, client, name, work)
	}
}

// campaignForEver keeps its session. Campaign slows it down, until the client is closed.
func campaignForEver(ctx context.Context, client *clientv3.Client, name string, work job) error {
	s, err := concurrency.NewSession(client, concurrency.WithTTL(30))
	if err != nil {
		return err
	}
	alive := s.Ctx()
	go func() {
		for concurrency.NewElection(s, election).Campaign(context.Background(), name) != nil {
		}
		work(alive)
	}()
	<-ctx.Done()
	return nil
}

func spinAfterSession(ctx context.Context, client *clientv3.Client, name string, work job) error {
	s, err := concurrency.NewSession(client, concurrency.WithTTL(30))
	if err != nil {
		return err
	}
	for ctx.Err() == nil {
		if s.Ctx().Err() == nil {
			concurrency.NewElection(s, election).Lead(ctx, name, work)
		}
	}
	return nil
}

func pollWithoutPause(ctx context.Context, client *clientv3.Client, _ string, work job) error {
	locks := concurrency.NewLocks(client, concurrency.WithTTL(30))
	defer locks.Close(ctx)
	for ctx.Err() == nil {
		locks.Do(ctx, election, func(ctx context.Context, _ *concurrency.Held) error { return work(ctx) }, concurrency.MaxWait(0))
	}
	return nil
}

// A loop is safe if it is the zero value.
type loop struct {
	maxFailures      int  // of NewSession, which then gets a timeout; 0 for no limit
	endsAfterFailure bool // of Campaign
	endsAfterTerm    bool
	keepsSession     bool // after Campaign has failed
	keepsWorking     bool // after the session has ended
	followsLeaders   bool // and stops working when another replica leads
	usesMutex        bool // instead of an Election
	sleeps           bool // in a goroutine for which the loop does not wait

	backoff time.Duration // beyond a second
}

const election = "leaders/cleaner"

func (l loop) run(ctx context.Context, client *clientv3.Client, name string, work job) error {
	if l.sleeps {
		go func() {
			for ctx.Err() == nil {
				time.Sleep(time.Minute)
			}
		}()
	}

	stopWork := func() {}
	for failures := 0; ctx.Err() == nil; time.Sleep(time.Second + l.backoff) {
		s, err := l.open(ctx, client)
		if err != nil {
			failures++
			if failures == l.maxFailures {
				return err
			}
			continue
		}

		done := s.Done() // before the campaign, which would otherwise get a new lease instead of failing
		err = l.campaign(ctx, s, name)
		if err == nil {
			stopWork()
			stopWork = l.startWork(ctx, client, name, work)
			<-done
		}
		if !l.keepsWorking {
			stopWork()
		}
		s.Close()

		if err != nil && l.endsAfterFailure || err == nil && l.endsAfterTerm {
			return err
		}
	}
	return ctx.Err()
}

func (l loop) open(ctx context.Context, client *clientv3.Client) (*concurrency.Session, error) {
	ctx, cancel := context.WithCancel(ctx)
	timeout := time.AfterFunc(30*time.Second, cancel)
	defer timeout.Stop()
	if l.maxFailures == 0 {
		timeout.Stop()
	}
	return concurrency.NewSession(client, concurrency.WithTTL(30), concurrency.WithContext(ctx))
}

func (l loop) campaign(ctx context.Context, s *concurrency.Session, name string) error {
	for ; ; time.Sleep(time.Second) {
		err := l.acquire(ctx, s, name)
		if err == nil || !l.keepsSession || ctx.Err() != nil {
			return err
		}
	}
}

func (l loop) acquire(ctx context.Context, s *concurrency.Session, name string) error {
	if l.usesMutex {
		return concurrency.NewMutex(s, election).Lock(ctx)
	}
	return concurrency.NewElection(s, election).Campaign(ctx, name)
}

func (l loop) startWork(ctx context.Context, client *clientv3.Client, name string, work job) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		work(ctx)
	}()

	if l.followsLeaders {
		go stopWhenReplaced(ctx, client, election, name, cancel)
	}

	return func() {
		cancel()
		<-done
	}
}

func (l loop) supervise(ctx context.Context, client *clientv3.Client, name string, work job) error {
	for ; ctx.Err() == nil; time.Sleep(time.Second) {
		l.run(ctx, client, name, work)
	}
	return ctx.Err()
}

func stopWhenReplaced(ctx context.Context, client *clientv3.Client, election, value string, stop context.CancelFunc) {
	defer stop()
	for leader, err := range concurrency.LeadersOf(ctx, client, election) {
		if err != nil || !leader.Vacant() && leader.Value != value {
			return
		}
	}
}
