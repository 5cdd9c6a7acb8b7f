package sim

import (
	"context"
	"runtime/pprof"
	"unsafe"

	"example.com/etcd/concurrency/internal/tests/robustness/overlay"
)

// A process is a goroutine and its descendants, which can be suspended together as if by SIGSTOP. Each of them stops at its
// next mutex, which is before it uses the network, a session or a handle. Functions that timers start belong to no process.
//
// It needs no mutex itself, because the overlay never preempts a goroutine.
type process struct {
	labels  unsafe.Pointer // of the profiler, which a goroutine inherits from its parent
	resumed chan struct{}  // nil while it runs
}

//go:linkname ownLabels runtime/pprof.runtime_getProfLabel
func ownLabels() unsafe.Pointer

func newProcess() *process {
	p, pause := &process{}, overlay.BeforeLock
	overlay.BeforeLock = func(caller uintptr) {
		if pause != nil {
			pause(caller)
		}
		p.stopIfSuspended()
	}
	return p
}

// enter makes the calling goroutine the first one of the process.
func (p *process) enter() {
	pprof.SetGoroutineLabels(pprof.WithLabels(context.Background(), pprof.Labels("process", "guest")))
	p.labels = ownLabels()
}

func (p *process) stopIfSuspended() {
	if p.resumed != nil && ownLabels() == p.labels {
		<-p.resumed
	}
}

func (p *process) Suspend() error {
	p.resumed = make(chan struct{})
	return nil
}

func (p *process) Resume() error {
	close(p.resumed)
	p.resumed = nil
	return nil
}
