package main

import (
	"context"
	"math/rand/v2"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/stats"

	"example.com/etcd/concurrency/internal/retry"
)

// watch keeps a watch on a key that never changes, until ctx ends.
func (s *service) watch(ctx context.Context, client *clientv3.Client) {
	for ctx.Err() == nil {
		var last clientv3.WatchResponse
		for last = range client.Watch(ctx, s.key("config")) {
		}
		s.record.endedWatch(last.Err())
		retry.Sleep(ctx, retryPause)
	}
}

// read begins so many reads a second, at random times, from now until end. It returns when all have returned, and
// records those that fail and have begun at onset or later.
func (s *service) read(ctx context.Context, rate float64, onset, end time.Time) {
	var reads sync.WaitGroup
	defer reads.Wait()
	for due := time.Now(); rate > 0 && ctx.Err() == nil && due.Before(end); {
		r, began := s.replicas[1+rand.N(replicas-1)], due
		reads.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, timeout)
			defer cancel()
			if _, err := r.client.Get(ctx, s.key("config")); err != nil && !began.Before(onset) {
				s.record.failedRead(began, err)
			}
		})
		due = due.Add(time.Duration(rand.ExpFloat64() / rate * float64(time.Second)))
		retry.Sleep(ctx, time.Until(due))
	}
}

// A meter is a [stats.Handler] that records the logins of one client, and when a request goes to another member
// than the one before.
type meter struct {
	record *record
	member atomic.Pointer[net.Addr]
}

func (m *meter) HandleRPC(_ context.Context, event stats.RPCStats) {
	sent, ok := event.(*stats.OutHeader)
	if !ok {
		return
	}
	if strings.HasSuffix(sent.FullMethod, "/Authenticate") {
		m.record.loggedIn()
	}
	if before := m.member.Swap(&sent.RemoteAddr); before != nil && (*before).String() != sent.RemoteAddr.String() {
		m.record.moved()
	}
}

func (*meter) TagRPC(ctx context.Context, _ *stats.RPCTagInfo) context.Context   { return ctx }
func (*meter) TagConn(ctx context.Context, _ *stats.ConnTagInfo) context.Context { return ctx }
func (*meter) HandleConn(context.Context, stats.ConnStats)                       {}
