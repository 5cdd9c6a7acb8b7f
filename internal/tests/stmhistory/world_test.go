package stmhistory

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/namespace"
	"google.golang.org/grpc"

	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

var seeds = flag.Uint64("seeds", 16, "how many worlds to play")

func TestHistory(t *testing.T) {
	for seed := range *seeds {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			t.Parallel()
			virtual.Run(t, virtual.Options{Seed: seed}, func(b *virtual.Bubble) {
				r := rand.New(rand.NewPCG(seed, 0))
				w := newWorld(b, r)
				recorded := record(w)
				calls := w.play(r)

				h := recorded()
				require.NotEmpty(b.T(), h.commits, "nothing was committed")
				for _, c := range calls {
					require.NoError(b.T(), h.check(c), "call %s at level %d, revisions %d to %d", c.id, c.level, c.from, c.until)
				}
			})
		})
	}
}

// A world is a server, and the conditions under which its clients work.
type world struct {
	*virtual.Bubble
	admin *clientv3.Client // meets no faults
	lease atomic.Int64     // for the puts that have one

	keys           int
	hotKey         bool          // most transactions update one key
	pause          time.Duration // the longest between two calls of a goroutine
	namespaced     bool
	wrappedWatcher bool
	losesEvents    bool
}

func newWorld(b *virtual.Bubble, r *rand.Rand) *world {
	w := &world{
		Bubble:         b,
		keys:           oneOf(r, 2, 5, 10, 40),
		hotKey:         r.IntN(2) == 0,
		pause:          oneOf(r, time.Millisecond, 30*time.Millisecond, 3*time.Second),
		namespaced:     r.IntN(2) == 0,
		wrappedWatcher: r.IntN(5) == 0,
		losesEvents:    r.IntN(2) == 0,
	}
	w.admin, _ = w.connect("admin")
	return w
}

func (w *world) connect(name string, opts ...grpc.DialOption) (*clientv3.Client, *virtual.Network) {
	client, network := w.Client(name, opts...)
	if w.namespaced {
		client.KV, client.Watcher = namespace.NewKV(client.KV, "ns/"), namespace.NewWatcher(client.Watcher, "ns/")
	}
	if w.wrappedWatcher {
		client.Watcher = struct{ clientv3.Watcher }{client.Watcher}
	}
	return client, network
}

// play makes the calls of a few goroutines on each of a few clients.
func (w *world) play(r *rand.Rand) (calls []*call) {
	w.replaceLease()
	for range 2 * w.keys {
		w.put(w.key(r))
	}

	faults := []grpc.DialOption{grpc.WithChainUnaryInterceptor(w.lag)}
	if w.losesEvents {
		faults = append(faults, grpc.WithChainStreamInterceptor(loseEvents))
	}

	var working sync.WaitGroup
	defer working.Wait()
	var networks []*virtual.Network
	for i := range 1 + r.IntN(3) {
		client, network := w.connect(fmt.Sprint("client ", i), faults...)
		roundTrip := 500*time.Microsecond + upTo(r, 5*time.Millisecond)
		network.SetRoundTrip(virtual.RoundTrip{Min: roundTrip, Max: roundTrip})
		networks = append(networks, network)

		for range 2 + r.IntN(7) {
			const callsOfEach = 15
			for range callsOfEach {
				calls = append(calls, &call{world: w, id: fmt.Sprint(len(calls))})
			}
			own, r := calls[len(calls)-callsOfEach:], rand.New(rand.NewPCG(r.Uint64(), 0))
			working.Go(func() {
				for _, c := range own {
					time.Sleep(upTo(r, w.pause))
					c.run(client, r)
				}
			})
		}
	}

	for range 30 {
		time.Sleep(upTo(r, 60*time.Millisecond+w.pause/2))
		w.disturb(r, oneOf(r, networks...))
	}
	return calls
}

func upTo(r *rand.Rand, d time.Duration) time.Duration { return 1 + time.Duration(r.Int64N(int64(d))) }

func (w *world) revision() int64 { return w.Server().Etcd().KV().Rev() }

func (w *world) put(key string) {
	_, err := w.admin.Put(w.T().Context(), key, "from outside")
	require.NoError(w.T(), err)
}

// key returns a random key. Some directly follow another.
func (w *world) key(r *rand.Rand) string {
	return fmt.Sprintf("k%02d", r.IntN(w.keys)) + oneOf(r, "", "", "", "\x00")
}

func (w *world) interval(r *rand.Rand) (begin, end string) {
	begin, end = w.key(r), w.key(r)
	switch {
	case r.IntN(3) == 0:
		return "k", "l"
	case begin >= end:
		return end, "\x00"
	}
	return begin, end
}
