package concurrencytest_test

import (
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency/concurrencytest"
	"example.com/etcd/concurrency/internal/etcdtest/testsize"
)

const (
	givesUp      = "give up when NewSession fails"
	keepsSession = "exit or keep its old session"
	keepsWorking = "keep working after its session has ended"
	neverWorks   = "are working before any fault"
	neverReturns = "has not returned"
	resignsEarly = "at once before any fault"
	spins        = "keeps time from passing"
)

func TestElectionLoop_Verdicts(t *testing.T) {
	testsize.Large(t)
	overlap := []concurrencytest.LoopOption{concurrencytest.WithOverlap()}
	sleep := []concurrencytest.LoopOption{concurrencytest.WithMaxSleep(5 * time.Minute)}

	for name, c := range map[string]struct {
		loop    loopFunc
		opts    []concurrencytest.LoopOption
		verdict string // empty if the loop has to pass
		when    string // part of the verdict
		panics  bool
	}{
		"RunLeader":                       {loop: runLeader},
		"no flaw":                         {loop: loop{}.run},
		"exits and is restarted":          {loop: loop{maxFailures: 1, endsAfterFailure: true, endsAfterTerm: true}.supervise},
		"tries one session":               {loop: loop{maxFailures: 1}.run, verdict: givesUp},
		"tries ten sessions":              {loop: loop{maxFailures: 10}.run, verdict: givesUp},
		"ends after a failed campaign":    {loop: loop{endsAfterFailure: true}.run, verdict: keepsSession},
		"ends after its term":             {loop: loop{endsAfterTerm: true}.run, verdict: keepsSession},
		"keeps its session":               {loop: loop{keepsSession: true}.run, verdict: keepsSession},
		"works until it is elected again": {loop: loop{keepsWorking: true}.run, verdict: keepsWorking},
		"works until another leads":       {loop: loop{keepsWorking: true, followsLeaders: true}.run, verdict: keepsWorking},
		"stops a second late":             {loop: stopLate, verdict: keepsWorking},
		"may overlap, and never stops":    {loop: loop{keepsWorking: true}.run, opts: overlap, verdict: keepsWorking},
		"may overlap, and stops":          {loop: loop{keepsWorking: true, followsLeaders: true}.run, opts: overlap},
		"sleeps in the background":        {loop: loop{sleeps: true}.run},
		"sleeps, and tries one session":   {loop: loop{sleeps: true, maxFailures: 1}.run, verdict: givesUp},
		"backs off for long":              {loop: loop{backoff: 4 * time.Minute}.run, verdict: neverReturns},
		"backs off for long, and says so": {loop: loop{backoff: 4 * time.Minute}.run, opts: sleep},
		"locks a Mutex":                   {loop: loop{usesMutex: true}.run},
		"locks, and keeps its session":    {loop: loop{usesMutex: true, keepsSession: true}.run, verdict: keepsSession},
		"locks, and keeps working":        {loop: loop{usesMutex: true, keepsWorking: true}.run, verdict: keepsWorking},
		"never works":                     {loop: neverWork, verdict: neverWorks},
		"works through the shutdown":      {loop: workThroughShutdown, verdict: neverReturns},
		"ignores the shutdown":            {loop: ignoreShutdown, verdict: neverReturns},

		"steps down":                          {loop: stepDown},
		"works for a tenth of a second":       {loop: workBriefly},
		"steps down, and resigns too early":   {loop: resignBeforeStopping, verdict: resignsEarly},
		"steps down, and keeps working":       {loop: workFor(4 * time.Minute), verdict: keepsWorking, when: "after the leader has lost"},
		"steps down, but just too late":       {loop: workFor(38 * time.Second), verdict: keepsWorking},
		"rests, and ends after a failure":     {loop: restAndGiveUp, verdict: keepsSession, when: "after the standby has lost"},
		"ends each term after a loss":         {loop: flapAfterALoss, verdict: keepsSession},
		"runs a job until another leads":      {loop: runUntilReplaced, verdict: keepsWorking, when: "take turns"},
		"runs a periodic job":                 {loop: runWhileLeading},
		"runs a periodic job for ever":        {loop: runForEver, verdict: keepsWorking, when: "take turns"},
		"may overlap, and runs for ever":      {loop: runForEver, opts: overlap, verdict: keepsWorking, when: "take turns"},
		"runs once more when it is too late":  {loop: runAfterTheTerm},
		"leaves a goroutine":                  {loop: leaveGoroutine(runLeader)},
		"leaves a goroutine, and never works": {loop: leaveGoroutine(neverWork), verdict: neverWorks},
		"spins after its verdict":             {loop: campaignForEver, verdict: keepsSession, panics: true},
		"spins when its session has ended":    {loop: spinAfterSession, verdict: spins, when: "after the standby has lost", panics: true},
		"polls without a pause":               {loop: pollWithoutPause, verdict: spins, when: "passing before any fault", panics: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			const child = "CONCURRENCYTEST_FLAWED_LOOP"
			if c.verdict == "" || os.Getenv(child) != "" {
				concurrencytest.TestElectionLoop(t, 30, c.loop, c.opts...)
				return
			}

			// A test that has to fail needs a process of its own.
			cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+strings.ReplaceAll(t.Name(), "/", "$/^")+"$")
			cmd.Env = append(os.Environ(), child+"=1")
			out, err := cmd.CombinedOutput()
			require.Error(t, err, "%s", out)
			require.Contains(t, string(out), c.when)
			require.Equal(t, c.panics, strings.Contains(string(out), "panic:"), "%s", out)
			for _, text := range []string{givesUp, keepsSession, keepsWorking, neverWorks, neverReturns, resignsEarly, spins, "DATA RACE"} {
				require.Equal(t, text == c.verdict, strings.Contains(string(out), text), "%q in\n%s", text, out)
			}
		})
	}
}
