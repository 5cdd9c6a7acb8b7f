package player

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"
	"time"
)

// The contents of a process's working folder.
const (
	// InputFile holds [Job.Input].
	InputFile = "input"
	// EvidenceFolder leads to [Job.Evidence].
	EvidenceFolder = "evidence"

	coverageFolder = "coverage"
	outputFile     = "output"
)

// marker is the variable that tells a process that it has a job.
const marker = "VIRTUAL_PLAYER"

var arguments = []string{"player", "-test.run=^TestWorld$", "-test.timeout=0"}

var environment = []string{
	marker + "=1",
	"GOMAXPROCS=1",
	"GODEBUG=asyncpreemptoff=1,gcstoptheworld=2",
	"GOCOVERDIR=" + coverageFolder,
	"TMPDIR=.",           // all processes draw the same temporary names
	"PWD=/proc/self/cwd", // on Linux, os.Getwd returns this instead of the real path
	"TZ=UTC",
}

// HasJob reports whether this process was started by [Player.Run].
func HasJob() bool { return os.Getenv(marker) != "" }

// Job is the work of one process.
type Job struct {
	Input    []byte
	Env      []string // further variables; the process inherits none
	Evidence string   // the folder for the evidence; "": it is dropped
	Coverage string   // the folder for the counts of statements; "": they are dropped
	Limits   Limits
}

// Result is what became of a process.
type Result struct {
	Output    string        // standard output and standard error
	Processor time.Duration // that it took
	Exit      string        // such as "exit status 2"
	Stuck     string        // why the process had to be ended, or ""; Output then has its stacks
}

// ErrInterrupted means that the user has ended a process, so that it has no result.
var ErrInterrupted = errors.New("interrupted")

// Run does a job in a new process. A process that fails or gets stuck is a result, not an error.
func (p Player) Run(ctx context.Context, job Job) (Result, error) {
	dir, err := os.MkdirTemp("", "player-")
	if err != nil {
		return Result{}, err
	}
	defer os.RemoveAll(dir)
	if err := job.prepare(dir); err != nil {
		return Result{}, err
	}

	output, err := os.Create(filepath.Join(dir, outputFile))
	if err != nil {
		return Result{}, err
	}
	defer output.Close()

	cmd := &exec.Cmd{
		Path: p.path, Args: arguments, Env: slices.Concat(environment, job.Env), Dir: dir,
		Stdout: output, Stderr: output,
	}
	if err := cmd.Start(); err != nil {
		return Result{}, err
	}
	stuck := watch(ctx, cmd, job.Limits)
	state := cmd.ProcessState
	if ctx.Err() != nil || interrupted(state) {
		return Result{}, ErrInterrupted
	}

	text, err := os.ReadFile(output.Name())
	return Result{Output: string(text), Processor: state.UserTime() + state.SystemTime(), Exit: state.String(), Stuck: stuck}, err
}

// prepare fills the working folder of the job's process.
func (j Job) prepare(dir string) error {
	return errors.Join(
		os.WriteFile(filepath.Join(dir, InputFile), j.Input, 0o600),
		linkFolder(filepath.Join(dir, EvidenceFolder), j.Evidence),
		linkFolder(filepath.Join(dir, coverageFolder), j.Coverage),
	)
}

// linkFolder makes path a link to the folder target, or a folder of its own if target is "".
func linkFolder(path, target string) error {
	if target == "" {
		return os.Mkdir(path, 0o755)
	}

	target, err := filepath.Abs(target)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(target, 0o755); err != nil {
		return err
	}
	return os.Symlink(target, path)
}

// interrupted reports whether somebody has ended the process. A terminal may interrupt it before its parent.
func interrupted(p *os.ProcessState) bool {
	status, ok := p.Sys().(syscall.WaitStatus)
	if !ok || !status.Signaled() {
		return false
	}
	return status.Signal() == syscall.SIGINT || status.Signal() == syscall.SIGTERM
}
