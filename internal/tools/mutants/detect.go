package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"time"
)

const (
	// controlTimeout is for tests without a mutant.
	controlTimeout = 10 * time.Minute
	// A test has noticed a mutant by hanging if it takes minHang, and hangFactor times as long as its control.
	minHang    = time.Minute
	hangFactor = 10
)

// simulator is the program that has worlds played. The mutant acts in its player, which also has the overlay of Go's runtime.
const simulator = "simulate"

// programs are those of the detectors, which were built with all mutants.
type programs struct {
	dir      string
	controls map[detector]func() outcome // each runs once, however many mutants name the detector
}

// An outcome is how a run of a detector has ended.
type outcome struct {
	err    error
	output string
	took   time.Duration
}

func newPrograms(ctx context.Context, dir string, all []mutant) programs {
	p := programs{dir, map[detector]func() outcome{}}
	for _, m := range all {
		for _, d := range m.detectors {
			if d.kind == "world" {
				continue // its control depends on the seed that finds the mutant
			}
			p.controls[d] = sync.OnceValue(func() outcome { return p.run(ctx, "", d, d.args(controlTimeout)) })
		}
	}
	return p
}

// detect returns an error unless the detector fails with the mutant, and passes without it.
func (p programs) detect(ctx context.Context, mutant string, d detector) error {
	if d.kind == "world" {
		return p.detectInWorld(ctx, mutant, d)
	}

	control := p.controls[d]()
	timeout := max(minHang, hangFactor*control.took)
	mutated := p.run(ctx, mutant, d, d.args(timeout))
	if control.err == nil && mutated.took >= timeout {
		control = p.run(ctx, "", d, d.args(timeout)) // the machine may have become slower since the first one
	}

	if d.kind == "chaos" && mutated.err != nil && !violatingSeed.MatchString(mutated.output) {
		return notPlayed(d, mutated)
	}
	return judge(ctx, mutant, d, mutated, control)
}

// violatingSeed matches the command that a random run prints for a violation.
var violatingSeed = regexp.MustCompile(`make (?:virtual|chaos) SEED=(\d+)`)

// detectInWorld plays seeds until one has a violation. That seed is the control.
func (p programs) detectInWorld(ctx context.Context, mutant string, d detector) error {
	play := func(mutant, seed, hours string) outcome {
		args := []string{"-player", p.dir, "-env", env + "=" + mutant, "-seed", seed, "-hours", hours, "-limit", "10m", "-fail-fast"}
		if d.what != "any" {
			args = append(args, "-world", d.what)
		}
		return p.run(ctx, mutant, d, args)
	}

	mutated := play(mutant, "1", "1000")
	if mutated.err == nil {
		return notNoticed(d)
	}
	seed := violatingSeed.FindStringSubmatch(mutated.output)
	if seed == nil {
		return notPlayed(d, mutated)
	}

	// A variable of another length would make the seed play another run.
	noMutant := strings.Repeat("_", len(mutant))
	return judge(ctx, mutant, d, mutated, play(noMutant, seed[1], "0.0001"))
}

// run runs the program of a detector.
func (p programs) run(ctx context.Context, mutant string, d detector, args []string) outcome {
	program, _, folder := d.program()
	cmd := exec.CommandContext(ctx, filepath.Join(p.dir, program), args...)
	cmd.Env = append(os.Environ(), env+"="+mutant)
	if d.kind == "test" {
		cmd.Dir = folder
	}

	began := time.Now()
	out, err := cmd.CombinedOutput()
	return outcome{err, string(out), time.Since(began)}
}

// judge prints how a detector has noticed a mutant, or returns why it has not.
func judge(ctx context.Context, mutant string, d detector, mutated, control outcome) error {
	if err := ctx.Err(); err != nil {
		return err // an interrupted run fails, but has noticed nothing
	}
	if control.err != nil {
		return fmt.Errorf("%s %s fails without a mutant: %w\n%s", d.kind, d.what, control.err, control.output)
	}
	if mutated.err == nil {
		return notNoticed(d)
	}

	fmt.Printf("%-34s %-5s  control passes in %3.0f s, mutant fails in %3.0f s  %s\n",
		mutant, d.kind, control.took.Seconds(), mutated.took.Seconds(), reason(mutated.output))
	return nil
}

func notNoticed(d detector) error { return fmt.Errorf("not noticed by %s %s", d.kind, d.what) }

func notPlayed(d detector, o outcome) error {
	return fmt.Errorf("%s %s has failed without a violation: %w\n%s", d.kind, d.what, o.err, o.output)
}

// program returns the name of the program that has to notice a mutant, how the go command builds it, and its folder.
func (d detector) program() (name string, command []string, folder string) {
	switch d.kind {
	case "world":
		return simulator, []string{"build"}, "internal/tools/simulate"
	case "chaos":
		return "chaos", []string{"build"}, "internal/tests/robustness/chaos"
	}
	folder, _, _ = strings.Cut(d.what, " ")
	return "test-" + strings.ReplaceAll(folder, "/", "-"), []string{"test", "-c"}, folder
}

// args returns the arguments for tests with the timeout, or for chaos, which has a duration of its own.
func (d detector) args(timeout time.Duration) []string {
	if d.kind == "chaos" {
		return []string{"-seed", "1", "-duration", d.what, "-slack", "20s", "-fail-fast"}
	}
	_, tests, _ := strings.Cut(d.what, " ")
	return []string{"-test.run", tests, "-test.failfast", "-test.timeout", timeout.String()}
}

// reason returns the line that says what was found.
func reason(out string) string {
	if line := regexp.MustCompile(`(?m)^ *--- FAIL: \S+|^seed \d+, at .*|^panic: .*`).FindString(out); line != "" {
		return strings.TrimSpace(line)[:min(len(strings.TrimSpace(line)), 120)]
	}
	return "failed"
}
