package concurrencytest

import (
	"testing"
	"time"
)

const (
	// loopRounds is how often a scenario is played. Whether two leaders overlap briefly depends on when the fault begins.
	loopRounds = 5
	// maxLoopTTL is a day. It catches a time.Duration that was converted to an int.
	maxLoopTTL = 24 * 60 * 60
	// usualSleep covers the backoff of concurrency.WithRestart.
	usualSleep = 30 * time.Second
)

// These end the verdicts of TestElectionLoop.
const (
	adviceCallWork = "Check that the loop uses the given client, and the same election on all replicas. " +
		"It has to call work once in each term, and for the whole term."
	adviceRetrySession = "The loop seems to give up when NewSession fails. Retry NewSession without a limit, with a short delay."
	adviceNewSession   = "The loop seems to exit or keep its old session when Campaign or Lock fails, or when the session ends. " +
		"After any of these, close the session and open a new one."
	adviceStopWork = "The loop seems to keep working after its session has ended. Also stop the work when Election.Ctx, Mutex.Ctx or " +
		"Session.Ctx is done, and wait for it before you close the session. If stopping takes time, use WithSafetyMargin."
	adviceReturn = "When ctx is done, cancel the work too, and end each retry and each wait."

	adviceOverlap  = "If the work continues during an outage on purpose, pass concurrencytest.WithOverlap."
	adviceMaxSleep = "If the loop is just in a long sleep or backoff, pass concurrencytest.WithMaxSleep."
)

// A loopTest is one call of [TestElectionLoop].
type loopTest struct {
	loop          electionLoop
	ttl, maxSleep time.Duration
	allowsOverlap bool
}

type scenario struct {
	name                          string
	cutLeader, cutStandby, outage time.Duration
	advice                        string // if a replica never leads again
}

func (l loopTest) scenarios() []scenario {
	briefly := l.ttl + 2*time.Second // ends a session, but lets the next NewSession succeed
	long := max(time.Hour, l.patience())
	return []scenario{
		{name: "the standby has lost its session", cutStandby: briefly, advice: adviceNewSession},
		{name: "the leader has lost its session", cutLeader: briefly, advice: adviceNewSession},
		{name: "the leader was cut off for long", cutLeader: long, advice: adviceRetrySession},
		{name: "etcd was down for long", outage: long, advice: adviceRetrySession},
	}
}

// patience is how long a replica may take to start, to recover or to stop.
func (l loopTest) patience() time.Duration { return 3*l.ttl + 2*max(l.ttl, l.maxSleep, usualSleep) }

func (l loopTest) play(t *testing.T, etcd *Server, s scenario, round int) {
	var all replicas
	t.Cleanup(func() { l.awaitSleepers(t) })

	start := func(name string) *Network {
		client, network := etcd.Client()
		all.start(t, l.loop, client, name)
		time.Sleep(l.patience())
		if n := len(all.leaders()); n != 1 {
			t.Fatalf("%d leaders are working before any fault.\n%s\n%s", n, adviceCallWork, adviceMaxSleep)
		}
		return network
	}
	leader, standby := start("host-1"), start("host-2")
	time.Sleep(l.ttl * time.Duration(round) / loopRounds)

	leader.Stall(s.cutLeader)
	standby.Stall(s.cutStandby)
	time.Sleep(max(s.cutLeader, s.cutStandby))
	if s.outage > 0 {
		etcd.Restart(s.outage)
	}
	time.Sleep(l.patience())

	for range 2 { // each leader is stopped in turn, to see that both replicas can lead
		leaders := all.leaders()
		switch {
		case len(leaders) > 1:
			t.Fatalf("Two leaders keep working after %s.\n%s", s.name, adviceStopWork)
		case all.overlapped.Load() && !l.allowsOverlap:
			t.Fatalf("Two leaders have worked at once after %s.\n%s\n%s", s.name, adviceStopWork, adviceOverlap)
		case len(leaders) == 0:
			t.Fatalf("A replica never leads again after %s.\n%s\n%s", s.name, s.advice, adviceMaxSleep)
		}

		leaders[0].stop()
		time.Sleep(l.patience())
		if !leaders[0].returned.Load() {
			t.Fatalf("The loop has not returned %v after its context was canceled.\n%s\n%s", l.patience(), adviceReturn, adviceMaxSleep)
		}
	}
}

// awaitSleepers lets the goroutines of stopped replicas wake up and exit. One that is left makes the test binary panic.
func (l loopTest) awaitSleepers(t *testing.T) {
	time.Sleep(l.patience())
	if t.Failed() {
		time.Sleep(time.Hour) // a longer sleep may be the cause, and the panic would bury the verdict
	}
}
