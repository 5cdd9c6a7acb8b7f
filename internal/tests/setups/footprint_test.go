package setups

import (
	"fmt"
	"runtime"
	"testing"
	"time"
	"weak"

	"github.com/stretchr/testify/assert"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/testsize"
	"example.com/etcd/concurrency/internal/tests/library"
)

const (
	// A session locks so many names, so many at a time.
	manyNames, atOnce = 4096, 64
	// spareMemory is what a client and a session may need beyond upstream's. Remembering the names takes more.
	spareMemory = 64 << 10
)

// A footprint is what a client and its session need while they are idle.
type footprint struct {
	memory     int64
	goroutines []string // their stacks, including those of the server's end of the connection
}

// Thousands of locks take too long for every setup. These are the two ways in which this package sends requests.
func TestFootprint(t *testing.T) {
	testsize.Large(t)
	for _, v := range []variant{
		{name: "New"},
		{name: "wrapped", build: []step{wrapKV, wrapLease, wrapWatcher}},
	} {
		t.Run(v.name, func(t *testing.T) {
			serve(t, serverOptions{}, func(s *server) {
				upstream, here := s.footprint(library.Upstream, v), s.footprint(library.Here, v)
				s.t.Logf("%d KB and %d goroutines; upstream: %d KB and %d",
					here.memory>>10, len(here.goroutines), upstream.memory>>10, len(upstream.goroutines))
				assert.LessOrEqual(s.t, here.memory, upstream.memory+spareMemory, "bytes")
				assert.NotEmpty(s.t, upstream.goroutines, "an open session has goroutines")
				assert.LessOrEqual(s.t, len(here.goroutines), len(upstream.goroutines), "goroutines: %s", here.goroutines)
			})
		})
	}
}

// footprint measures a session that has used many names. The server is in this process too, so the memory is what
// goes away with the session and its client. The lease stays, because any request would resize the server's buffers.
func (s *server) footprint(lib library.Library, v variant) footprint {
	before := goroutines()
	r := s.start(lib, v)
	session, err := lib.Open(r.client, library.SessionOptions{TTL: 600})
	s.must(err)
	for first := 0; first < manyNames; first += atOnce {
		locks := make([]library.Mutex, atOnce)
		for i := range locks {
			locks[i] = session.NewMutex(fmt.Sprint(job, "/", first+i))
		}
		s.must(together(locks, library.Mutex.Lock)(r.ctx))
		s.must(together(locks, library.Mutex.Unlock)(r.ctx))
	}
	idle()
	stacks := goroutinesSince(before)
	open := etcdtest.Heap()

	session.Orphan()
	r.exit()
	idle()
	closed := etcdtest.Heap()
	runtime.KeepAlive(before) // so that it does not count as freed
	s.revokeLeases()
	return footprint{open - closed, stacks}
}

// idle lets virtual time pass until what is kept for later calls has been given up.
func idle() { time.Sleep(2 * time.Minute) }

// closedClients are the clients of programs that have ended. Every setup checks that they can be collected.
type closedClients []weak.Pointer[clientv3.Client]

func (all closedClients) retained() (n int) {
	for _, c := range all {
		if c.Value() != nil {
			n++
		}
	}
	return n
}

// awaitCollection collects what only timers and pools have kept. A sync.Pool needs two collections.
func awaitCollection() {
	idle()
	runtime.GC()
	runtime.GC()
}
