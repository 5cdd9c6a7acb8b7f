package recovery_test

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/etcdtest/virtual"
	"example.com/etcd/concurrency/internal/tests/library"
)

const (
	capacity   = 40 // requests a second; it is low because each request costs real time
	roundTrip  = 10 * time.Millisecond
	ttl        = 10 * time.Second
	period     = 10 * time.Second // over which calls are measured
	maxPeriods = 60
)

// A service is the processes that run a workload.
type service struct {
	*virtual.Bubble
	rate     float64 // calls a second
	deadline time.Duration
	outside  *clientv3.Client
	calls    []call // one for each process

	running  sync.WaitGroup
	begun    atomic.Int64
	requests atomic.Int64 // and streams
}

// play runs a row until the service has recovered, or for maxPeriods.
func play(t *testing.T, r row, lib library.Library, start func(*process) call) (got result) {
	s := &service{rate: 0.7 * r.workload.limit, deadline: r.deadline}
	virtual.Run(t, virtual.Options{Trace: s.count}, func(b *virtual.Bubble) {
		s.Bubble = b
		s.outside, _ = b.Client("outside")
		for i := range *processes {
			client, network := b.SeenClient(context.Background(), fmt.Sprint("process", i), r.workload.dialOptions()...)
			network.SetRoundTrip(virtual.RoundTrip{Min: roundTrip, Max: roundTrip})
			s.calls = append(s.calls, start(newProcess(b.T(), lib, client)))
		}
		got.keysBefore = s.keys()

		b.Server().SetCapacity(capacity)
		s.runPeriod() // opens sessions and streams
		got.before = s.runPeriod()
		s.runPeriod() // keeps the disturbance away from the last calls of that sample

		s.running.Go(func() { r.disturbance.do(s) })
		got.after = append(got.after, s.runPeriod())
		for !got.recovered && len(got.after) < maxPeriods {
			// A period is judged after the next one, when its calls have had time to end.
			judged := got.after[len(got.after)-1]
			got.after = append(got.after, s.runPeriod())
			got.recovered = judged.isLike(got.before)
		}

		s.running.Wait()
		b.Server().SetCapacity(0)
		time.Sleep(2 * ttl) // lets the leases of lost sessions expire
		got.keysAfter = s.keys()
	})
	return got
}

// keys returns the number of keys in the store.
func (s *service) keys() int64 {
	resp, err := s.outside.Get(s.T().Context(), "", clientv3.WithPrefix(), clientv3.WithCountOnly())
	require.NoError(s.T(), err)
	return resp.Count
}

func (s *service) count(e virtual.Event) {
	if e.What == virtual.Sent {
		s.requests.Add(1)
	}
}

// runPeriod begins the calls of one period. They arrive at the same times in each, so that samples can be compared.
func (s *service) runPeriod() *sample {
	into := &sample{calls: int64(s.rate * period.Seconds())}
	arrivals := s.Rand("arrivals")
	for range into.calls {
		s.begin(time.Duration(arrivals.Int64N(int64(period))), into)
	}

	s.requests.Store(0)
	time.Sleep(period)
	into.requests = s.requests.Load()
	return into
}

// begin makes a call after the delay, and adds its outcome to the sample.
func (s *service) begin(delay time.Duration, into *sample) {
	s.running.Go(func() {
		time.Sleep(delay)
		ctx, cancel := context.WithTimeout(s.T().Context(), s.deadline)
		defer cancel()

		n := int(s.begun.Add(1))
		began := time.Now()
		err := s.calls[n%len(s.calls)](ctx, n)
		into.took.Add(int64(time.Since(began)))
		if err == nil {
			into.succeeded.Add(1)
		}
	})
}
