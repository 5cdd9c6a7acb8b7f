package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"time"

	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/tests/robustness/cluster"
	"example.com/etcd/concurrency/internal/tests/robustness/workload"
)

// childEnv makes this program the child: the process of a [cluster.Guest], which is stopped by SIGSTOP.
const childEnv = "CHAOS_CHILD"

// child works until the input ends, and reports what it did.
func child(spec string, in io.Reader, out io.Writer) error {
	var guest cluster.Guest
	if err := json.Unmarshal([]byte(spec), &guest); err != nil {
		return err
	}

	ctx, cancel := context.WithCancel(context.Background())
	go func() {
		_, _ = io.Copy(io.Discard, in)
		cancel()
	}()
	report, err := guest.Work(ctx)
	if err != nil {
		return err
	}
	return report.Send(out)
}

// process is the child as its parent sees it.
type process struct {
	cmd    *exec.Cmd
	in     io.WriteCloser
	out    bytes.Buffer
	report *workload.Report // set by finish
}

func startChild(guest cluster.Guest) (*process, error) {
	spec, err := json.Marshal(guest)
	if err != nil {
		return nil, err
	}
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	p := &process{cmd: exec.Command(self)}
	p.cmd.Env = append(os.Environ(), childEnv+"="+string(spec))
	p.cmd.Stdout, p.cmd.Stderr = &p.out, os.Stderr
	if p.in, err = p.cmd.StdinPipe(); err != nil {
		return nil, err
	}
	return p, p.cmd.Start()
}

func (p *process) Suspend() error { return etcdtest.Suspend(p.cmd.Process) }
func (p *process) Resume() error  { return etcdtest.Resume(p.cmd.Process) }

// finish lets the child end its work, and waits for it.
func (p *process) finish() error {
	p.in.Close()
	kill := time.AfterFunc(time.Minute, func() { _ = p.cmd.Process.Kill() })
	defer kill.Stop()
	if err := p.cmd.Wait(); err != nil {
		return err
	}

	report, ok := workload.ReadReport(p.out.String())
	if !ok {
		return fmt.Errorf("no report: %s", &p.out)
	}
	p.report = report
	return nil
}
