package virtual_test

import (
	"context"
	"os"
	"os/exec"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest/testsize"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// stuck are runs that don't end by themselves, and what is said of them.
var stuck = map[string]struct {
	limits virtual.Options
	run    func(b *virtual.Bubble)
	says   []string
}{
	"outside": { // waits for what only somebody outside the bubble could bring about
		virtual.Options{Still: 5 * time.Second},
		func(*virtual.Bubble) { <-outside },
		[]string{"virtual time has stood still for 5s", "wait for something outside virtual time", "[chan receive, synctest bubble", "virtual_test.init.func1"},
	},
	"endless": { // goes on for ever
		virtual.Options{RealTime: 5 * time.Second},
		func(b *virtual.Bubble) {
			for {
				b.Sleep(time.Hour)
			}
		},
		[]string{"the run has taken more than 5s", "etcdserver.(*EtcdServer).run"},
	},
	"runaway": { // calls without a pause, which would take all memory
		virtual.Options{},
		func(b *virtual.Bubble) {
			client, n := b.Client("a")
			n.SetRoundTrip(virtual.RoundTrip{Min: time.Second, Max: time.Second})
			for {
				go client.Get(context.Background(), "key")
			}
		},
		[]string{"client a began 5001 calls at one instant"},
	},
	"leak": { // leaves a goroutine behind that is not the library's
		virtual.Options{OfProgram: true},
		func(b *virtual.Bubble) {
			client, _ := b.Client("a")
			concurrency.NewLocks(client).Acquire(context.Background(), "never released")
			go time.Sleep(time.Second)
		},
		[]string{"deadlock: main bubble goroutine has exited"},
	},
	"panic": {
		virtual.Options{Still: 5 * time.Second},
		func(*virtual.Bubble) { panicWithMutex() },
		[]string{"panic: the test's own message"},
	},
	"panic in a cleanup": {
		virtual.Options{Still: 5 * time.Second},
		func(b *virtual.Bubble) { b.T().Cleanup(panicWithMutex) },
		[]string{"panic: the test's own message"},
	},
	"recovered panic": {
		virtual.Options{OfProgram: true},
		func(b *virtual.Bubble) {
			client, _ := b.Client("a")
			concurrency.NewLocks(client).Acquire(context.Background(), "never released")
			defer func() { b.T().Fatal(recover()) }()
			panic("the test's own message")
		},
		[]string{"the test's own message\nFAIL\n"}, // and no crash
	},
	"blocked": { // all wait for each other
		virtual.Options{RealTime: 5 * time.Second},
		func(b *virtual.Bubble) { b.Server().Stop(); select {} },
		[]string{"panic: concurrency: TestRun_Stuck is stuck", "the run has taken more than 5s", "[select (no cases)"},
	},
}

var outside = make(chan struct{})

// panicWithMutex panics while it holds a mutex for which another goroutine waits.
func panicWithMutex() {
	var mu sync.Mutex
	mu.Lock()
	go mu.Lock()
	panic("the test's own message")
}

func TestRun_BusyIsNotStuck(t *testing.T) {
	testsize.Large(t)
	const still = 4 * time.Second
	realTicks := time.Tick(100 * time.Millisecond)
	for name, step := range map[string]func(*virtual.Bubble, *clientv3.Client){
		"computes":               func(*virtual.Bubble, *clientv3.Client) { runtime.Gosched() },
		"moves the clock slowly": func(b *virtual.Bubble, _ *clientv3.Client) { b.Sleep(time.Nanosecond) },
		"only uses a stream": func(b *virtual.Bubble, client *clientv3.Client) {
			<-client.Watch(b.T().Context(), "key", clientv3.WithCreatedNotify())
			<-realTicks
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var done atomic.Bool
			time.AfterFunc(2*still, func() { done.Store(true) })
			virtual.Run(t, virtual.Options{Still: still}, func(b *virtual.Bubble) {
				client, _ := b.Client("a")
				for !done.Load() {
					step(b, client)
				}
			})
		})
	}
}

// A run that gets stuck prints what every goroutine of the bubble waits for, and fails. The
// process that does so is another one.
func TestRun_Stuck(t *testing.T) {
	testsize.Large(t)
	if name := os.Getenv("STUCK"); name != "" {
		virtual.Run(t, stuck[name].limits, stuck[name].run)
		return
	}
	for name, want := range stuck {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			cmd := exec.Command(os.Args[0], "-test.run=^TestRun_Stuck$")
			cmd.Env = append(os.Environ(), "STUCK="+name)
			out, err := cmd.CombinedOutput()
			var exit *exec.ExitError
			require.ErrorAs(t, err, &exit)
			require.NotZero(t, exit.ExitCode())
			for _, text := range want.says {
				require.Contains(t, string(out), text)
			}
		})
	}
}
