package player

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// Limits say when a process is stuck. The time in which it waits for a processor or a disk, or is suspended, counts
// towards neither, so a busy machine doesn't matter.
//
// That takes Linux's /proc. Elsewhere, all real time counts as processor time.
type Limits struct {
	Processor time.Duration // that it may use
	Asleep    time.Duration // for which it may have nothing to do
}

const (
	// interval is how often a process is looked at.
	interval = 250 * time.Millisecond
	// stirring is the processor time that a process may use and still count as asleep, because the runtime keeps waking
	// up for its timers.
	stirring = 100 * time.Millisecond
	// lastWords is how long a stuck process may take to print its stacks.
	lastWords = time.Minute
)

// watch waits for the process of cmd, and kills it when ctx ends. If the process exceeds a limit, watch ends it and says why.
func watch(ctx context.Context, cmd *exec.Cmd, limits Limits) (stuck string) {
	exited := make(chan struct{})
	go func() {
		defer close(exited)
		_ = cmd.Wait() // the outcome is in cmd.ProcessState
	}()

	kill := func() { _ = cmd.Process.Kill() }
	defer context.AfterFunc(ctx, kill)()

	var used usage
	for tick := time.Tick(interval); stuck == ""; {
		select {
		case <-exited:
			return ""
		case <-tick:
		}

		s, err := readSample(cmd.Process.Pid)
		if err != nil {
			s = sample{processor: used.processor + interval}
		}
		used.add(s)
		stuck = used.excess(limits)
	}

	_ = cmd.Process.Signal(syscall.SIGQUIT) // the runtime prints all stacks, and exits
	defer time.AfterFunc(lastWords, kill).Stop()
	<-exited
	return stuck
}

// usage sums up the samples of a process.
type usage struct {
	processor time.Duration
	asleep    time.Duration // since it was last awake
	whenAwake time.Duration // the value of processor at that time
}

// add takes the sample of one interval into account.
func (u *usage) add(s sample) {
	u.processor = s.processor
	switch {
	case s.processor-u.whenAwake > stirring:
		u.asleep, u.whenAwake = 0, s.processor
	case s.sleeping:
		u.asleep += interval
	}
}

// excess describes the limit that is exceeded, or returns "".
func (u *usage) excess(limits Limits) string {
	switch {
	case u.processor > limits.Processor:
		return fmt.Sprintf("the process has not ended within %v of processor time", limits.Processor)
	case u.asleep > limits.Asleep:
		return fmt.Sprintf("all goroutines have been blocked for %v of real time", limits.Asleep)
	}
	return ""
}

// sample is the state of a process at one moment.
type sample struct {
	processor time.Duration // used so far
	sleeping  bool
}

// readSample reads the file that proc_pid_stat(5) describes.
func readSample(pid int) (sample, error) {
	const (
		state, userTime, systemTime = 0, 11, 12 // indexes of fields, after the program's name
		clockTick                   = 10 * time.Millisecond
	)

	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return sample{}, err
	}
	_, afterName, _ := strings.Cut(string(stat), ") ")
	fields := strings.Fields(afterName)
	if len(fields) <= systemTime {
		return sample{}, fmt.Errorf("too few fields in %q", stat)
	}

	s := sample{sleeping: fields[state] == "S"}
	for _, field := range []int{userTime, systemTime} {
		ticks, err := strconv.Atoi(fields[field])
		if err != nil {
			return sample{}, err
		}
		s.processor += time.Duration(ticks) * clockTick
	}
	return s, nil
}
