package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"example.com/etcd/concurrency/failover"
	"example.com/etcd/concurrency/internal/tests/library"
	"example.com/etcd/concurrency/internal/tests/robustness/workload"
)

// childEnv makes this program the child: another process that locks and elects, and is stopped by SIGSTOP for longer
// than its leases live. It can't know of that, so nothing is checked of its ownerships. The parent checks what it writes
// under their guard right after a pause.
const childEnv = "CHAOS_CHILD"

type childSpec struct {
	Seed        uint64
	Package     string
	Endpoints   []string
	Credentials credentials
}

// childHost connects the child directly to the cluster.
type childHost struct{ childSpec }

// Connect implements [workload.Host]. A client logs in when it is created, and the faults have begun by then.
func (h childHost) Connect(string, ...grpc.DialOption) (client *clientv3.Client, err error) {
	config := h.Credentials.config(h.Endpoints)
	if h.Seed/2%2 == 0 { // in half of the rounds with tokens, and half of those without
		config.DialOptions = failover.DialOptions()
	}
	for range 20 {
		if client, err = clientv3.New(config); err == nil {
			break
		}
		workload.Pause(context.Background(), 100*time.Millisecond)
	}
	return client, err
}

// ConnectBeside implements [workload.Host]. The child has no replicas.
func (childHost) ConnectBeside(context.Context, string, ...grpc.DialOption) (*clientv3.Client, error) {
	return nil, errors.ErrUnsupported
}

func (childHost) Revision() (int64, bool)                         { return 0, false }
func (childHost) LeaseTTL(clientv3.LeaseID) (time.Duration, bool) { return 0, false }
func (childHost) Expiry(clientv3.LeaseID) (time.Time, bool)       { return time.Time{}, false }
func (childHost) Delay() time.Duration                            { return 0 }

// child works until the input ends, and reports what it did.
func child(spec string, in io.Reader, out io.Writer) error {
	var s childSpec
	if err := json.Unmarshal([]byte(spec), &s); err != nil {
		return err
	}
	lib := library.Here
	if s.Package == library.Upstream.Name {
		lib = library.Upstream
	}
	p := plan(s.Seed, s.Package, time.Hour)
	p.FirstClient, p.Workers, p.LongHolds, p.Background = clients, 2, 2, nil
	p.Kinds, p.Replicas = nil, 0
	for _, k := range workload.Kinds {
		if k.Name == "lock/lock" || k.Name == "election/campaign" {
			p.Kinds = append(p.Kinds, k)
		}
	}
	run, err := workload.New(childHost{s}, p, time.Now(), lib)
	if err != nil {
		return err
	}
	defer run.Close()
	ctx, cancel := context.WithCancel(context.Background())
	go func() {
		_, _ = io.Copy(io.Discard, in)
		cancel()
	}()
	run.Work(ctx)
	return run.Count().Send(out)
}

// process is the child as its parent sees it.
type process struct {
	cmd    *exec.Cmd
	in     io.WriteCloser
	out    bytes.Buffer
	once   sync.Once
	report *workload.Report
	err    error
}

func startChild(s childSpec) (*process, error) {
	spec, err := json.Marshal(s)
	if err != nil {
		return nil, err
	}
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	p := &process{cmd: exec.Command(self), report: workload.NewReport()}
	p.cmd.Env = append(os.Environ(), childEnv+"="+string(spec))
	p.cmd.Stdout, p.cmd.Stderr = &p.out, os.Stderr
	if p.in, err = p.cmd.StdinPipe(); err != nil {
		return nil, err
	}
	return p, p.cmd.Start()
}

// finish lets the child end its work, and waits for it.
func (p *process) finish() error {
	p.once.Do(func() {
		p.in.Close()
		kill := time.AfterFunc(time.Minute, func() { _ = p.cmd.Process.Kill() })
		defer kill.Stop()
		if p.err = p.cmd.Wait(); p.err != nil {
			return
		}
		report, ok := workload.ReadReport(p.out.String())
		if !ok {
			p.err = fmt.Errorf("no report: %s", &p.out)
			return
		}
		p.report = report
	})
	return p.err
}
