package fleet_test

import (
	"slices"
	"time"

	"github.com/stretchr/testify/require"
)

// phase is something that happens to a fleet.
type phase struct {
	name    string
	do      func(*fleet)
	outcome outcome
	turnout bool // all processes join or leave
}

// outcome says which processes work at the end of a phase.
type outcome int

const (
	holdersWork outcome = iota // the first process or its successor, or one for each permit
	allWork
	noneWorks
)

var (
	start         = phase{name: "start", do: startAll, turnout: true}
	idle          = phase{name: "an idle minute", do: func(f *fleet) { f.Sleep(time.Minute - settling) }}
	replacement   = phase{name: "a waiter is replaced", do: replaceWaiter}
	reconnect     = phase{name: "all reconnect", do: cutAll}
	lateReconnect = phase{name: "all reconnect, compacted", do: func(f *fleet) { compact(f); cutAll(f) }}
	handOver      = phase{name: "the holder changes", do: stopHolder}
	opening       = phase{name: "all are let in", do: stopHolder, outcome: allWork}
	lastEntry     = phase{name: "the last one enters", do: (*fleet).start, outcome: allWork}
	departure     = phase{name: "all leave", do: finishWork, outcome: noneWorks, turnout: true}
)

// whileAllWait returns the phase for a fleet in which nobody holds anything.
func (ph phase) whileAllWait() phase {
	ph.outcome = noneWorks
	return ph
}

func startAll(f *fleet) {
	for range f.size {
		f.start()
	}
}

func replaceWaiter(f *fleet) {
	f.stop(f.size * 2 / 3)
	f.start()
}

func cutAll(f *fleet) {
	for _, p := range f.processes {
		p.network.Cut()
	}
}

// compact leaves no revision from which a watch could resume. Its client is not metered.
func compact(f *fleet) {
	t := f.T()
	client, _ := f.Client("compactor")
	var rev int64
	for range 2 { // A watch resumes at the first of these revisions.
		resp, err := client.Put(t.Context(), "unrelated", "")
		require.NoError(t, err)
		rev = resp.Header.Revision
	}
	_, err := client.Compact(t.Context(), rev)
	require.NoError(t, err)
}

func stopHolder(f *fleet) {
	f.stop(slices.IndexFunc(f.processes, func(p *process) bool { return p.working.Load() }))
}

func finishWork(f *fleet) {
	for _, p := range f.processes {
		close(p.workDone)
		f.Sleep(stagger)
	}
}
