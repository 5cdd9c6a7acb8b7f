// These are election loops for the test of docs/migration.md, which runs them in virtual time. TestLoopTest adds that
// page's functions to this file, and renames its runLoop to runLeader.

package main

import (
	"context"
	"flag"
	"log"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
)

type job = func(context.Context) error

var loops = map[string]func(context.Context, *clientv3.Client, string, job){
	"RunLeader":                       runLeader,
	"the page's loop":                 runElect,
	"no flaw":                         loop{}.run,
	"exits and is restarted":          loop{maxFailures: 1, endsAfterFailure: true, endsAfterTerm: true}.supervise,
	"tries one session":               loop{maxFailures: 1}.run,
	"tries ten sessions":              loop{maxFailures: 10}.run,
	"ends after a failed campaign":    loop{endsAfterFailure: true}.run,
	"ends after its term":             loop{endsAfterTerm: true}.run,
	"keeps its session":               loop{keepsSession: true}.run,
	"works until it is elected again": loop{keepsWorking: true}.run,
	"works until another leads":       loop{keepsWorking: true, followsLeaders: true}.run,
	"sleeps in the background":        loop{sleeps: true}.run,
	"sleeps, and tries one session":   loop{sleeps: true, maxFailures: 1}.run,
	"locks a Mutex":                   loop{usesMutex: true}.run,
	"locks, and keeps its session":    loop{usesMutex: true, keepsSession: true}.run,
	"locks, and keeps working":        loop{usesMutex: true, keepsWorking: true}.run,
	"never works":                     func(context.Context, *clientv3.Client, string, job) {},
}

var chosen = flag.String("loop", "", "the loop to test")

func runLoop(ctx context.Context, client *clientv3.Client, name string, work job) {
	loops[*chosen](ctx, client, name, work)
}

func runElect(ctx context.Context, client *clientv3.Client, _ string, work job) {
	elect(ctx, client, func(ctx context.Context, _ *concurrency.Election) error { return work(ctx) })
}

// A loop is safe if it is the zero value.
type loop struct {
	maxFailures      int  // of NewSession; 0 for no limit
	endsAfterFailure bool // of Campaign
	endsAfterTerm    bool
	keepsSession     bool // after Campaign has failed
	keepsWorking     bool // after the session has ended
	followsLeaders   bool // and stops working when another replica leads
	usesMutex        bool // instead of an Election
	sleeps           bool // in a goroutine for which the loop does not wait
}

const election = "leaders/cleaner"

func (l loop) run(ctx context.Context, client *clientv3.Client, name string, work job) {
	if l.sleeps {
		go func() {
			for ctx.Err() == nil {
				time.Sleep(time.Minute)
			}
		}()
	}

	stopWork := func() {}
	for failures := 0; ctx.Err() == nil; time.Sleep(time.Second) {
		s, err := concurrency.NewSession(client, concurrency.WithTTL(30), concurrency.WithContext(ctx))
		if err != nil {
			failures++
			if failures == l.maxFailures {
				log.Print("giving up: ", err)
				return
			}
			continue
		}

		err = l.campaign(ctx, s, name)
		if err == nil {
			stopWork()
			stopWork = l.startWork(ctx, client, name, work)
			<-s.Done()
		}
		if !l.keepsWorking {
			stopWork()
		}
		s.Close()

		if err != nil && l.endsAfterFailure || err == nil && l.endsAfterTerm {
			return
		}
	}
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

func (l loop) supervise(ctx context.Context, client *clientv3.Client, name string, work job) {
	for ; ctx.Err() == nil; time.Sleep(time.Second) {
		l.run(ctx, client, name, work)
	}
}
