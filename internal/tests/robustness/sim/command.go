package sim

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"example.com/etcd/concurrency/internal/tests/library"
	"example.com/etcd/concurrency/internal/tests/robustness/workload"
)

// command is the program that plays worlds.
type command struct {
	Options
	hours    float64 // virtual
	seed     uint64
	evidence string        // folder
	failFast bool          // stop after the first world with a violation
	limit    time.Duration // of real time; 0: none
}

// processes is how many worlds are played at a time.
const processes = 2

// parse reads flags whose values come from a user's environment.
func parse(args []string, errs io.Writer) (c command, err error) {
	f := flag.NewFlagSet("virtual", flag.ContinueOnError)
	f.SetOutput(errs)
	hours := f.String("hours", "1", "how many virtual `hours` to play")
	seed := f.String("seed", "", "`seed` of the first world; the others count up from it; drawn if empty")
	upstream := f.String("upstream", "", "1: play upstream's package, and fail unless violations are found")
	f.StringVar(&c.World, "world", "", "the `name` of the only kind of world to play")
	f.StringVar(&c.evidence, "evidence", "", "the `folder` for the evidence of violations")
	f.BoolVar(&c.failFast, "fail-fast", false, "stop after the first world with a violation")
	f.DurationVar(&c.limit, "limit", 0, "begin no world later than that, in real time")
	if err := f.Parse(args); err != nil {
		return c, err
	}
	c.Library = library.Here
	switch *upstream {
	case "", "0":
	case "1":
		c.Library = library.Upstream
	default:
		return c, fmt.Errorf("UPSTREAM is %q: it is 1, or nothing", *upstream)
	}
	if c.hours, err = strconv.ParseFloat(*hours, 64); err != nil || !(c.hours > 0) || math.IsInf(c.hours, 0) {
		return c, fmt.Errorf("HOURS is %q: a number of hours above zero is needed, such as 100 or 0.5", *hours)
	}
	if c.seed = rand.Uint64N(1e9) + 1; *seed != "" {
		if c.seed, err = strconv.ParseUint(*seed, 10, 64); err != nil {
			return c, fmt.Errorf("SEED is %q: a whole number is needed, or nothing", *seed)
		}
	}
	if f.NArg() > 0 {
		return c, fmt.Errorf("%q is no flag", f.Arg(0))
	}
	return c, c.Check()
}

// Command plays worlds, each in a process of its own, and prints the outcome. It returns the exit status: 2 if the
// arguments are invalid, 1 if there are violations, or none of upstream's package.
func Command(args []string, out, errs io.Writer) int {
	c, err := parse(args, errs)
	switch {
	case errors.Is(err, flag.ErrHelp):
		return 0
	case err != nil:
		fmt.Fprintln(errs, "virtual:", err)
		return 2
	}
	fmt.Fprintf(out, "%s, seed %d, %g virtual hours\n", c.Library.Name, c.seed, c.hours)
	// An interrupt ends the run early, with a report of what was played.
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	began := time.Now()
	total := c.play(ctx, out)
	total.Print(out)
	took := time.Since(began)
	fmt.Fprintf(out, "It took %v, and %v of processor time.\n", took.Round(time.Second), total.Processor.Round(time.Second))
	switch found := len(total.Violations); {
	case c.upstream() && found == 0:
		fmt.Fprintln(errs, "virtual: no violation of upstream's package was found, so the checks may be broken")
		return 1
	case !c.upstream() && found > 0:
		total.PrintHistories(out)
		if !c.failFast {
			c.repeat(ctx, total, out)
		}
		return 1
	}
	return 0
}

// play plays worlds until enough virtual time has been handed out, or ctx ends.
func (c command) play(ctx context.Context, out io.Writer) *workload.Report {
	var mu sync.Mutex // guards the variables below
	total, next, left, began := workload.NewReport(), c.seed, time.Duration(c.hours*float64(time.Hour)), time.Now()
	take := func() (seed uint64, ok bool) {
		mu.Lock()
		defer mu.Unlock()
		if left <= 0 || ctx.Err() != nil || c.limit > 0 && time.Since(began) > c.limit {
			return 0, false
		}
		seed, next = next, next+1
		left -= NewPlan(seed, c.Options).Length
		return seed, true
	}
	var players sync.WaitGroup
	for range processes {
		players.Go(func() {
			for seed, ok := take(); ok; seed, ok = take() {
				r := c.playOne(seed)
				mu.Lock()
				if len(r.Violations) > 0 && !c.upstream() { // at once, because the run may go on for hours
					fmt.Fprintln(out, r.Violations[0])
				}
				total.Add(r)
				if c.failFast && len(r.Violations) > 0 {
					left = 0
				}
				mu.Unlock()
			}
		})
	}
	players.Wait()
	return total
}

const (
	// repeated is how many of the seeds with violations are played again.
	repeated = 3
	// tries is how often.
	tries = 10
)

// repeat plays the first seeds with violations again, and prints how to replay them and how often they find the same.
func (c command) repeat(ctx context.Context, total *workload.Report, out io.Writer) {
	var seeds []uint64
	for _, v := range total.Violations {
		if !slices.Contains(seeds, v.Seed) {
			seeds = append(seeds, v.Seed)
		}
	}
	for _, seed := range seeds[:min(len(seeds), repeated)] {
		same := func(v workload.Found) bool {
			return slices.ContainsFunc(total.Violations, func(o workload.Found) bool {
				return o.Seed == seed && o.Property == v.Property
			})
		}
		found, played := 0, 0
		for ; played < tries && ctx.Err() == nil; played++ {
			if slices.ContainsFunc(c.playOne(seed).Violations, same) {
				found++
			}
		}

		// The violation is printed once more, because a log that is cut short may have only the end of its history.
		first := slices.IndexFunc(total.Violations, func(v workload.Found) bool { return v.Seed == seed })
		fmt.Fprintln(out, total.Violations[first])
		fmt.Fprintf(out, "seed %d found it again in %d of %d tries: make virtual SEED=%d HOURS=0.01", seed, found, played, seed)
		if c.World != "" {
			fmt.Fprintf(out, " WORLD='%s'", c.World)
		}
		fmt.Fprintln(out)
	}
}

// The environment of a process that plays one world.
const (
	seedEnv     = "VIRTUAL_SEED"
	upstreamEnv = "VIRTUAL_UPSTREAM"
	worldEnv    = "VIRTUAL_WORLD"
	evidenceEnv = "VIRTUAL_EVIDENCE"
)

// playOne plays a world in a process of its own, so that a panic is the violation of one seed. One processor without
// preemption makes it more likely that the seed does the same again.
func (c command) playOne(seed uint64) *workload.Report {
	cmd := exec.Command(os.Args[0], "-test.run=^TestWorld$", "-test.timeout=15m")
	cmd.Env = append(os.Environ(), "GOMAXPROCS=1", "GODEBUG=asyncpreemptoff=1,gcstoptheworld=2",
		seedEnv+"="+strconv.FormatUint(seed, 10), worldEnv+"="+c.World, evidenceEnv+"="+c.evidence)
	if c.upstream() {
		cmd.Env = append(cmd.Env, upstreamEnv+"=1")
	}
	out, err := cmd.CombinedOutput()
	if r, ok := workload.ReadReport(string(out)); ok {
		r.Processor = cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()
		return r
	}
	r := workload.NewReport()
	if interrupted(cmd.ProcessState) {
		return r
	}
	if c.evidence != "" {
		if mkdir := os.MkdirAll(c.evidence, 0o755); mkdir == nil {
			_ = os.WriteFile(filepath.Join(c.evidence, fmt.Sprintf("%s-%d.txt", c.Library.Name, seed)), out, 0o644)
		}
	}
	r.Runs, r.Kinds["crash"] = 1, 1
	why := complaint(out)
	r.Violations = []workload.Found{{
		Seed: seed, Property: "crash", Text: fmt.Sprintf("%v: %s", err, why),
		History: fmt.Sprintf("%.6000s\n", out[bytes.Index(out, []byte(why)):]), // the first stacks
	}}
	return r
}

// complaint returns the line of a crashed process that says why, or the first one.
func complaint(out []byte) string {
	lines := bytes.Split(bytes.TrimSpace(out), []byte("\n"))
	for _, line := range lines {
		if text := string(line); strings.HasPrefix(text, "panic: ") || strings.HasPrefix(text, "virtual: ") || strings.HasPrefix(text, "fatal error: ") {
			return text
		}
	}
	return string(lines[0])
}

// interrupted reports whether somebody has ended the process. A terminal interrupts the worlds, too.
func interrupted(p *os.ProcessState) bool {
	if p == nil {
		return false
	}
	status, ok := p.Sys().(syscall.WaitStatus)
	return ok && status.Signaled() && (status.Signal() == syscall.SIGINT || status.Signal() == syscall.SIGTERM)
}

// Given returns what a process that plays one world was told, or false if this is none.
func Given() (seed uint64, o Options, evidence string, ok bool) {
	text, ok := os.LookupEnv(seedEnv)
	if !ok {
		return 0, o, "", false
	}
	seed, _ = strconv.ParseUint(text, 10, 64)
	o = Options{Library: library.Here, World: os.Getenv(worldEnv)}
	if os.Getenv(upstreamEnv) != "" {
		o.Library = library.Upstream
	}
	return seed, o, os.Getenv(evidenceEnv), true
}
