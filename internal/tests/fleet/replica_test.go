package fleet_test

import (
	"context"
	"path"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	upstream "go.etcd.io/etcd/client/v3/concurrency"
	"google.golang.org/grpc"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/retry"
)

// replicaTTL is the TTL in seconds that the guide recommends.
const replicaTTL = 30

// A replica campaigns and observes, and opens a new session when it has lost one.
type replica struct {
	client *clientv3.Client

	sessions atomic.Int64 // that it has opened
	lost     atomic.Int64 // those of them that have ended
	renewing atomic.Int64 // open streams of renewals that have had a response
	watching atomic.Int64 // the same for watches
}

// ready reports whether the replica has a session that is being renewed, and would learn of a new leader.
func (r *replica) ready() bool {
	if r.sessions.Load() == r.lost.Load() {
		return false
	}
	return r.renewing.Load() > 0 && r.watching.Load() > 0
}

func (r *replica) runHere(ctx context.Context) {
	trace := &concurrency.Trace{
		Opened: func(concurrency.SessionEvent) { r.sessions.Add(1) },
		Ended:  func(concurrency.SessionEvent) { r.lost.Add(1) },
	}
	lead := func(ctx context.Context) error {
		<-ctx.Done()
		return ctx.Err()
	}
	// If it fails, the replica is never ready.
	_ = concurrency.RunLeader(ctx, r.client, name, "", lead,
		concurrency.WithTTL(replicaTTL), concurrency.WithStatus(new(concurrency.LeaderStatus)), concurrency.WithTrace(trace))
}

func (r *replica) runUpstream(ctx context.Context) {
	for ctx.Err() == nil {
		s, err := upstream.NewSession(r.client, upstream.WithTTL(replicaTTL))
		if err != nil {
			retry.Sleep(ctx, time.Second)
			continue
		}
		r.sessions.Add(1)
		campaignWhileAlive(s)
		r.lost.Add(1)
	}
}

// campaignWhileAlive returns as soon as the session has ended.
func campaignWhileAlive(s *upstream.Session) {
	ctx := s.Ctx()
	go func() {
		for ctx.Err() == nil {
			for range upstream.NewElection(s, name).Observe(ctx) {
			}
			retry.Sleep(ctx, time.Second)
		}
	}()
	go func() {
		for ctx.Err() == nil {
			if err := upstream.NewElection(s, name).Campaign(ctx, ""); err == nil {
				return
			}
			retry.Sleep(ctx, time.Second)
		}
	}()
	<-s.Done()
}

// countStreams is a [grpc.StreamClientInterceptor] that keeps r.renewing and r.watching up to date.
func (r *replica) countStreams(
	ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn, method string, next grpc.Streamer, opts ...grpc.CallOption,
) (grpc.ClientStream, error) {
	stream, err := next(ctx, desc, conn, method, opts...)
	if err != nil {
		return nil, err
	}

	working := &r.renewing
	if path.Base(method) == "Watch" {
		working = &r.watching
	}
	return &countedStream{ClientStream: stream, working: working}, nil
}

// A countedStream counts as working from its first response to its end.
type countedStream struct {
	grpc.ClientStream
	working *atomic.Int64
	first   sync.Once
}

func (s *countedStream) RecvMsg(msg any) error {
	if err := s.ClientStream.RecvMsg(msg); err != nil {
		return err
	}
	s.first.Do(func() {
		s.working.Add(1)
		context.AfterFunc(s.Context(), func() { s.working.Add(-1) })
	})
	return nil
}
