package loops

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/etcdtest/virtual"
	"example.com/etcd/concurrency/internal/tests/library"
)

const (
	ttlSeconds = 10
	ttl        = ttlSeconds * time.Second
)

// A service is the replicas that run one shape with one package. It records how many of them work.
type service struct {
	shape    shape
	lib      library.Library
	election string
	replicas []*replica // in the order of their start

	mu      sync.Mutex // guards the fields below, and the state of the replicas
	counted time.Time  // up to which outcome is complete
	outcome outcome
}

// A replica is one process of a service.
type replica struct {
	*service
	name    string
	client  *clientv3.Client
	network *virtual.Network
	cancel  context.CancelFunc

	working, crashed bool
}

func newService(s shape, lib library.Library) *service {
	return &service{shape: s, lib: lib, election: s.name + "," + lib.Name, counted: time.Now()}
}

// addReplica starts a replica, which runs until it crashes or the test ends.
func (s *service) addReplica(b *virtual.Bubble, roundTrip time.Duration) {
	r := &replica{service: s, name: fmt.Sprint(s.election, ",", len(s.replicas))}
	r.client, r.network = b.Client(r.name)
	r.network.SetRoundTrip(virtual.RoundTrip{Min: roundTrip, Max: roundTrip})
	ctx, cancel := context.WithCancel(b.T().Context())
	r.cancel = cancel

	s.update(func() { s.replicas = append(s.replicas, r) })
	go s.shape.loop(ctx, r)
}

// update brings the outcome up to date, and then calls f with the mutex held.
func (s *service) update(f func()) {
	s.mu.Lock()
	defer s.mu.Unlock()

	switch n := len(s.leaders()); {
	case n == 0:
		s.outcome.noLeader += time.Since(s.counted)
	case n > 1:
		s.outcome.twoLeaders += time.Since(s.counted)
	}
	s.counted = time.Now()
	f()
}

// leaders returns the replicas that work. The caller holds the mutex.
func (s *service) leaders() []*replica {
	return slices.DeleteFunc(slices.Clone(s.replicas), func(r *replica) bool { return !r.working || r.crashed })
}

// survivors returns how many replicas have not crashed. The caller holds the mutex.
func (s *service) survivors() int {
	n := 0
	for _, r := range s.replicas {
		if !r.crashed {
			n++
		}
	}
	return n
}

func (r *replica) open(ctx context.Context, lease clientv3.LeaseID) (library.Session, error) {
	return r.lib.Open(r.client, library.SessionOptions{TTL: ttlSeconds, Lease: lease, Ctx: ctx})
}

func (r *replica) setWorking(working bool) {
	r.update(func() { r.working = working })
}

// crash ends the replica without a word to etcd.
func (r *replica) crash() {
	r.update(func() { r.crashed = true })
	r.network.Stall(time.Hour) // for what the loop sends on its way out
	r.cancel()
	r.client.Close()
}
