package borrowed

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// In each row, play makes the calls, overwrites their arguments and results, and checks what happens afterwards.
var table = []struct {
	calls string
	play  func(*testing.T, *process)
}{
	{"NewMutex Mutex.Header", playMutex},
	{"NewLocalMutex LocalMutex.Header", playLocalMutex},
	{"NewRWMutex RWMutex.Header", playRWMutex},
	{"NewSemaphore Semaphore.Header", playSemaphore},
	{"NewMultiMutex MultiMutex.Header MultiMutex.Keys MultiMutex.IsOwner LineEvent.Names", playMultiMutex},
	{"NewLocker Name WithIdentity NewSession", playLocker},
	{"ResumeMutex", playResumeMutex},
	{"Locks.Do Locks.Acquire NewLocks", playLocks},
	{"NewBarrier NewDoubleBarrier", playBarriers},
	{"Inspect InspectPrefix", playInspect},
	{"CheckAccess", playCheckAccess},

	{"NewElection Election.Campaign Election.Proclaim Election.Header Election.Lead", playElection},
	{"ResumeElection", playResumeElection},
	{"Election.Observe Election.Leader LeaderOf LeadersOf", playObservers},
	{"RunLeader", playRunLeader},

	{"STM.Get STM.Rev STM.Lookup STM.Entry STM.Range STM.RangeN WithPrefetch WithPrefetchRange", playReads},
	{"STM.Put STM.Del STM.DelRange", playWrites},
	{"NewSTM NewSTMSerializable NewSTMRepeatable NewSTMReadCommitted", playTransfers},
	{"WithGuard", playGuard},
	{"WithSTMTrace", playAttemptHook},

	{"promlocks.Trace otellocks.Trace", playAdapters},
	{"failover.DialOptions Passive", playSharedLogin},
}

func TestCalls(t *testing.T) {
	for _, row := range table {
		t.Run(strings.Fields(row.calls)[0], func(t *testing.T) {
			t.Parallel()
			virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
				t, p := b.T(), newProcess(b)
				row.play(t, p)
				for output, text := range p.outputs(t) {
					require.NotContains(t, text, string(garbage), output)
				}
			})
		})
	}
}
