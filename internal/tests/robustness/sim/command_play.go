package sim

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"example.com/etcd/concurrency/internal/tests/robustness/player"
	"example.com/etcd/concurrency/internal/tests/robustness/workload"
)

// assignment tells a process of the player which world to play.
type assignment struct {
	Seed     uint64
	World    string
	Upstream bool
	Plain    bool
}

// processLimits are far above what the most expensive worlds need.
var processLimits = player.Limits{Processor: 5 * time.Minute, Asleep: 30 * time.Second}

// The properties that a process violates if it sends no report.
const (
	processCrashed = "crash"
	processStuck   = "standstill"
)

// playAll plays several seeds at a time, and calls done with each report as it comes. The sequence and done both run
// in the caller's goroutine. An interrupt is no error: it drops the worlds that have not ended.
func (c *command) playAll(ctx context.Context, seeds iter.Seq[uint64], done func(uint64, *workload.Report)) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	type outcome struct {
		seed   uint64
		report *workload.Report
		err    error
	}
	var (
		outcomes = make(chan outcome)
		running  int
		failure  error
	)
	awaitOne := func() {
		o := <-outcomes
		running--
		if o.err == nil {
			done(o.seed, o.report)
			return
		}
		cancel()
		if !errors.Is(o.err, player.ErrInterrupted) {
			failure = o.err
		}
	}

	for seed := range seeds {
		running++
		go func() {
			report, err := c.playOne(ctx, seed)
			outcomes <- outcome{seed, report, err}
		}()
		if running == c.processes {
			awaitOne()
		}
		if ctx.Err() != nil {
			break
		}
	}
	for running > 0 {
		awaitOne()
	}
	return failure
}

// playOne plays a world in a process of its own, so that no other world affects it, and a panic is the violation of one seed.
func (c *command) playOne(ctx context.Context, seed uint64) (*workload.Report, error) {
	input, err := json.Marshal(assignment{Seed: seed, World: c.World, Upstream: c.upstream(), Plain: c.Plain})
	if err != nil {
		return nil, err
	}
	job := player.Job{Input: input, Env: c.env, Evidence: c.evidence, Limits: processLimits}
	if c.coverage != nil {
		job.Coverage = c.coverage.counts
	}
	result, err := c.player.Run(ctx, job)
	if err != nil {
		return nil, err
	}

	report, sent := workload.ReadReport(result.Output)
	if !sent {
		report = postmortem(seed, result)
	}
	report.Processor = result.Processor
	if len(report.Violations) > 0 {
		err = c.keepOutput(seed, result.Output)
	}
	return report, err
}

// keepOutput adds all that a process has printed to the evidence.
func (c *command) keepOutput(seed uint64, output string) error {
	if c.evidence == "" {
		return nil
	}
	name := fmt.Sprintf("%s-%d.txt", c.Library.Name, seed)
	return os.WriteFile(filepath.Join(c.evidence, name), []byte(output), 0o644)
}

// complaint matches the beginning of the line in which a process says why it ends.
var complaint = regexp.MustCompile(`(?m)^(panic|fatal error|virtual|SIGQUIT): `)

// postmortem returns the report of a process that has sent none.
func postmortem(seed uint64, result player.Result) *workload.Report {
	output := strings.TrimSpace(result.Output)
	if at := complaint.FindStringIndex(output); at != nil {
		output = output[at[0]:]
	}

	v := workload.Found{Seed: seed, History: fmt.Sprintf("%.6000s\n", output)} // the first stacks
	if result.Stuck != "" {
		v.Property, v.Text = processStuck, result.Stuck
	} else {
		why, _, _ := strings.Cut(output, "\n")
		v.Property, v.Text = processCrashed, result.Exit+": "+why
	}

	report := workload.NewReport()
	report.Runs = 1
	report.Kinds[v.Property] = 1
	report.Violations = []workload.Found{v}
	return report
}
