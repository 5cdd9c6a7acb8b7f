//go:build check

package docs

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/etcdtest"
)

// worstMoments has the examples that work while they hold something. Each is paused just before its write, or, if it has
// none, in its work. The work of ExampleLocks_shards and ExampleLeaderStatus_Health only waits; examples/shards has such a test.
var worstMoments = []struct{ example, before string }{
	{"Example", `fmt.Println("shipping`},
	{"ExampleLocks_Do", `ctx, cancel := context.WithTimeout(ctx,`},
	{"ExampleLocks_Do_withPermit", `fmt.Println("packing`},
	{"ExampleLocks_Acquire", `fmt.Println("importing"`},
	{"ExampleHeld_Deadline", `err := send(`},
	{"ExampleShared", `write := `},
	{"ExampleWithGuard", `stm.Put(`},
	{"ExamplePermits", `exported.Add(`},
	{"ExampleMutex_Lock", `fmt.Println("making`},
	{"ExampleMutex_Do", `resp, err := client.Txn(`},
	{"ExampleMutex_TryLock", `fmt.Println("cleaning`},
	{"ExampleLocalMutex", `count++`},
	{"ExampleNewLocker", `locker.Unlock(`},
	{"ExampleRWMutex", `resp, err := client.Txn(`},
	{"ExampleSemaphore", `fmt.Println("downloading`},
	{"ExampleMultiMutex", `fmt.Println("one transfer`},
	{"ExampleRunLeader", `stm.Put(`},
	{"ExampleLeaderStatus", `resp, err := client.Txn(`},
	{"ExampleElection_Campaign", `if err := election.Proclaim(`},
	{"ExampleElection_Campaign", `if err := election.Resign(`},
	{"ExampleElection_IsLeader", `stm.Put(`},
	{"ExampleBarrier", `var workers `},
	{"ExampleDoubleBarrier", `return barrier.Leave(`},
	{"Example_failover", `ctx, cancel := context.WithTimeout(ctx,`},
	{"Example_readme", `if err := mutex.Unlock(`},
	{"Example_readme", `fmt.Println("shipping`},
	{"Example_elections", `stop() //`},
}

// TestExamples_PausedHolder stops the process of an example until a second one has come to the same point. The first
// must then neither write nor take anything from its successor. If its work only prints, this shows no more than that its
// late release does no harm.
//
// Its leases are revoked, which is quicker than their expiry, and worse: its clock doesn't tell it of the loss.
func TestExamples_PausedHolder(t *testing.T) {
	start := withPauses(t).build(t)
	for i, moment := range worstMoments {
		t.Run(moment.example, func(t *testing.T) {
			server := etcdtest.New(t)
			client := server.Client(t)
			t.Setenv("PAUSE_AT", fmt.Sprint(i))
			launch := func() *process { return start(t, moment.example, server.Endpoint(0)) }

			former, continueFormer := runUntilPause(t, launch)
			require.NoError(t, etcdtest.Suspend(former.cmd.Process))
			expireLeases(t, server)
			successor, continueSuccessor := runUntilPause(t, launch)
			before := readStore(t, client)
			require.NotEmpty(t, before.held)

			continueFormer()
			require.NoError(t, etcdtest.Resume(former.cmd.Process))
			etcdtest.Eventually(t, func() bool {
				return !former.exited.Running() || len(readStore(t, client).leases) > len(before.leases)
			}, "the former holder to end, or to queue with a new lease")
			after := readStore(t, client)
			require.Equal(t, before.data, after.data, "the former holder has written")
			require.Subset(t, after.held, before.held, "the former holder has touched a key of its successor")

			continueSuccessor()
			successor.requireSuccess(t)
			_ = former.exited.Wait(t) // most report their loss, and so fail to print their usual output
			require.NotContains(t, former.output.String(), "panic")
		})
	}
}

// withPauses returns examples that can pause at the worst moments, which are known to them by their index.
func withPauses(t *testing.T) variant {
	examples := newVariant(t)
	hook, err := os.ReadFile("testdata/pause_test.go")
	require.NoError(t, err)
	examples["pause_test.go"] = string(hook)
	for i, moment := range worstMoments {
		examples.replace(t, moment.example, moment.before, fmt.Sprintf(`pause("%d"); %s`, i, moment.before))
	}

	// After a pause, a write may be sent before its context ends. Here it ignores that end, so only its guard can stop it.
	for _, example := range []string{"ExampleLocks_Do", "ExampleMutex_Do", "ExampleRWMutex", "Example_failover"} {
		examples.replace(t, example, `Txn(ctx)`, `Txn(context.WithoutCancel(ctx))`)
	}
	examples.replace(t, "ExampleLeaderStatus", `Txn(r.Context())`, `Txn(context.WithoutCancel(r.Context()))`)
	examples.replace(t, "ExampleRunLeader", `WithAbortContext(ctx)`, `WithAbortContext(context.WithoutCancel(ctx))`)
	examples.replace(t, "ExampleElection_IsLeader", `WithAbortContext(attempt)`, `WithAbortContext(context.WithoutCancel(attempt))`)

	// Discard the worker. That of the former holder would wait at the successor's barrier, and keep its process from ending.
	examples.replace(t, "ExampleBarrier", `workers.Go(`, `_ = (`)
	examples.expect(t, "ExampleBarrier", "preparing\n")

	// The first leader has the token 2, and its key is deleted at revision 3.
	examples.expect(t, "Example_elections", "leading with token 4\nstopped: context canceled\n")
	return examples
}

// runUntilPause launches an example, and returns when that waits for a call of proceed.
func runUntilPause(t *testing.T, launch func() *process) (p *process, proceed func()) {
	var paused atomic.Bool
	pause, proceed := context.WithCancel(t.Context())
	server := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		paused.Store(true)
		<-pause.Done()
	}))
	t.Cleanup(server.Close)
	t.Setenv("PAUSE_URL", server.URL)

	p = launch()
	etcdtest.Eventually(t, func() bool { return paused.Load() || !p.exited.Running() }, "the pause")
	if !paused.Load() {
		require.FailNow(t, "the example has ended before its pause", p.output.String())
	}
	return p, proceed
}

// A store is the content of etcd. Keys map to the revision of their last change.
type store struct {
	held   map[string]int64 // the keys with a lease
	data   map[string]int64 // the others
	leases map[int64]bool   // that have a key
}

func readStore(t *testing.T, client *clientv3.Client) store {
	s := store{held: map[string]int64{}, data: map[string]int64{}, leases: map[int64]bool{}}
	for _, kv := range etcdtest.Keys(t, client, "") {
		if kv.Lease == 0 {
			s.data[string(kv.Key)] = kv.ModRevision
		} else {
			s.held[string(kv.Key)] = kv.ModRevision
			s.leases[kv.Lease] = true
		}
	}
	return s
}
