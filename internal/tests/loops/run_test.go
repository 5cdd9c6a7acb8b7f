package loops

import (
	"slices"
	"sync"
	"testing"
	"time"

	"example.com/etcd/concurrency/internal/etcdtest/virtual"
	"example.com/etcd/concurrency/internal/tests/library"
)

const (
	replicas = 3
	// recovery is how long a service is watched after the fault.
	recovery = 6 * ttl
	// succession is how long a service may take to replace a leader that has crashed.
	succession = 3 * ttl
)

// play takes each shape through the fault once with each package, and returns the outcomes in the order of shapes.
func play(t *testing.T, f fault, seed uint64) []pair {
	pairs := make([]pair, len(shapes))
	virtual.Run(t, virtual.Options{Seed: seed, OfProgram: true}, func(b *virtual.Bubble) {
		var services []*service
		var outcomes []*outcome
		for i, s := range shapes {
			services = append(services, newService(s, library.Upstream), newService(s, library.Here))
			outcomes = append(outcomes, &pairs[i].upstream, &pairs[i].here)
		}

		var finish func()
		if f.atStart {
			finish = f.begin(b, services)
			startReplicas(b, services)
		} else {
			startReplicas(b, services)
			checkFirstLeads(b, services)
			finish = f.begin(b, services)
		}
		finish()

		var wg sync.WaitGroup
		for i, s := range services {
			wg.Go(func() { *outcomes[i] = watch(b, s) })
		}
		wg.Wait()
	})
	return pairs
}

// startReplicas starts the replicas of all services, and lets them settle. The seed decides their round trips, and where each is
// between two renewals when startReplicas returns. Both are the same for all services.
func startReplicas(b *virtual.Bubble, services []*service) {
	random := b.Rand("start")
	between := func(least, most time.Duration) time.Duration {
		return least + time.Duration(random.Int64N(int64(most-least)))
	}

	for range replicas {
		roundTrip := between(2*time.Millisecond, 10*time.Millisecond)
		for _, s := range services {
			s.addReplica(b, roundTrip)
		}
		b.Sleep(200*time.Millisecond + between(0, ttl/3))
	}
	b.Sleep(ttl + between(0, ttl/3))
}

// checkFirstLeads checks what the faults assume.
func checkFirstLeads(b *virtual.Bubble, services []*service) {
	for _, s := range services {
		s.update(func() {
			if !slices.Equal(s.leaders(), s.replicas[:1]) {
				b.T().Errorf("%s: the first replica is not the only leader before the fault", s.election)
			}
		})
	}
}

// watch measures a service whose fault has just ended.
func watch(b *virtual.Bubble, s *service) outcome {
	var o outcome
	s.update(func() { s.outcome.noLeader = 0 })
	b.Sleep(recovery)
	s.update(func() { o = s.outcome })

	o.stranded = !leadsToTheLast(b, s)
	return o
}

// leadsToTheLast crashes one leader after another, and reports whether the last replica then leads. That finds standbys
// which have given up or are stuck.
func leadsToTheLast(b *virtual.Bubble, s *service) bool {
	for {
		var leaders []*replica
		var survivors int
		s.update(func() { leaders, survivors = s.leaders(), s.survivors() })
		if len(leaders) == 0 || survivors == 1 {
			return len(leaders) > 0
		}

		leaders[0].crash()
		b.Sleep(succession)
	}
}
