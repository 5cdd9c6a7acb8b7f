// Package member is a gRPC balancer that stays with one member of etcd for as long as it works.
//
// When a request is overdue or fails, all members get a probe. If the one in use needs much longer than
// another, the balancer leaves it, and breaks off what is safe to send again. So no request of the program is
// used as a probe, and a cluster that is slow as a whole gets no request twice.
package member

import (
	"context"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/balancer"
	"google.golang.org/grpc/balancer/base"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"example.com/etcd/concurrency/internal/retry"
)

const (
	name        = "etcd_concurrency_failover"
	rangeMethod = "/etcdserverpb.KV/Range"
	// A request is overdue after four times the usual latency, within these bounds.
	minOverdue, maxOverdue = 50 * time.Millisecond, 500 * time.Millisecond
	// After a round of probes that changed nothing, the next one waits four times as long as it took, within these bounds.
	minRest, maxRest = 100 * time.Millisecond, 2 * time.Second
	// probeTimeout outlasts an election among the servers.
	probeTimeout = 3 * time.Second
)

func init() { balancer.Register(builder{}) }

type builder struct{}

func (builder) Name() string { return name }

func (builder) Build(cc balancer.ClientConn, opts balancer.BuildOptions) balancer.Balancer {
	f := &failover{doubt: make(chan struct{}, 1)}
	f.ctx, f.cancel = context.WithCancel(context.Background())
	f.Balancer = base.NewBalancerBuilder(name, f, base.Config{}).Build(cc, opts)
	go f.supervise()
	return f
}

// failover is the balancer of one client, and its picker.
type failover struct {
	balancer.Balancer // keeps a connection to each member

	ctx    context.Context
	cancel context.CancelFunc
	doubt  chan struct{} // has a token if the members are to be probed

	mu      sync.Mutex // guards the fields below
	ready   []balancer.SubConn
	current balancer.SubConn
	stay    context.Context // ends when current is left for being slow
	leave   context.CancelFunc
	usual   time.Duration
}

func (f *failover) UpdateClientConnState(s balancer.ClientConnState) error {
	if len(s.ResolverState.Addresses) == 0 { // base knows only addresses, and newer clients set only endpoints
		for _, e := range s.ResolverState.Endpoints {
			s.ResolverState.Addresses = append(s.ResolverState.Addresses, e.Addresses...)
		}
	}
	return f.Balancer.UpdateClientConnState(s)
}

func (f *failover) Close() {
	f.cancel()
	f.Balancer.Close()
}

// Build is called when a connection has come or gone.
func (f *failover) Build(info base.PickerBuildInfo) balancer.Picker {
	if len(info.ReadySCs) == 0 {
		return base.NewErrPicker(balancer.ErrNoSubConnAvailable)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.ready = slices.Collect(maps.Keys(info.ReadySCs)); !slices.Contains(f.ready, f.current) {
		f.useOneOf(f.ready)
	}
	f.suspect() // a request may have been waiting for a better member than the only one
	return f
}

func (f *failover) useOneOf(members []balancer.SubConn) {
	f.current = members[rand.N(len(members))]
	f.stay, f.leave = context.WithCancel(context.Background())
}

// Pick also serves streams. Each is overdue once, so a new stream for renewals that have no answer causes probes.
func (f *failover) Pick(info balancer.PickInfo) (balancer.PickResult, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	sent, overdue := time.Now(), time.AfterFunc(min(max(4*f.usual, minOverdue), maxOverdue), f.suspect)
	keep := func() bool { return false }
	if breakOff, ok := info.Ctx.Value(breakKey{}).(context.CancelCauseFunc); ok {
		keep = context.AfterFunc(f.stay, func() { breakOff(errLeft) })
	}
	return balancer.PickResult{SubConn: f.current, Done: func(done balancer.DoneInfo) {
		overdue.Stop()
		keep()
		if done.Err == nil && done.BytesReceived {
			f.mu.Lock()
			defer f.mu.Unlock()
			f.usual += (min(time.Since(sent), maxOverdue) - f.usual) / 8
		} else if done.Err != nil && status.Code(done.Err) != codes.Canceled && retry.Transient(done.Err) {
			f.suspect()
		}
	}}, nil
}

func (f *failover) suspect() {
	select {
	case f.doubt <- struct{}{}:
	default:
	}
}

func (f *failover) supervise() {
	for {
		select {
		case <-f.ctx.Done():
			return
		case <-f.doubt:
		}
		f.mu.Lock()
		ready, current, began := f.ready, f.current, time.Now()
		f.mu.Unlock()
		if len(ready) < 2 {
			continue
		}
		better := f.betterThan(current, ready)
		if len(better) == 0 {
			retry.Sleep(f.ctx, min(max(4*time.Since(began), minRest), maxRest))
			continue
		}
		f.mu.Lock()
		better = slices.DeleteFunc(better, func(m balancer.SubConn) bool { return !slices.Contains(f.ready, m) })
		if f.current == current && len(better) > 0 {
			f.leave()
			f.useOneOf(better)
		}
		f.mu.Unlock()
	}
}

// betterThan probes the members. It returns those that answered, unless current took at most twice as long as
// the quickest, plus minOverdue.
func (f *failover) betterThan(current balancer.SubConn, members []balancer.SubConn) (better []balancer.SubConn) {
	ctx, cancel := context.WithTimeout(f.ctx, probeTimeout)
	defer cancel()
	began, answered := time.Now(), make(chan balancer.SubConn, len(members))
	for _, m := range members {
		go func() {
			for n := 0; ctx.Err() == nil; n++ { // an election fails the probes of all members
				if probe(ctx, m) {
					answered <- m
					return
				}
				retry.Pause(ctx, n)
			}
		}()
	}
	var grace <-chan time.Time
	for {
		select {
		case m := <-answered:
			if m == current {
				return nil
			}
			if better = append(better, m); grace == nil {
				grace = time.After(time.Since(began) + minOverdue)
			}
		case <-grace:
			return better
		case <-ctx.Done():
			if len(better) == 0 {
				f.suspect()
			}
			return better
		}
	}
}

// probe reports whether a member answers a linearizable read, which takes a leader with a quorum. A refusal for
// lack of permission is an answer.
func probe(ctx context.Context, member balancer.SubConn) bool {
	conn, release := member.GetOrBuildProducer(connOf{})
	defer release()
	read := &pb.RangeRequest{Key: []byte("health"), CountOnly: true}
	err := conn.(grpc.ClientConnInterface).Invoke(ctx, rangeMethod, read, new(pb.RangeResponse)) // pb.NewKVClient takes no interface before 3.7
	return err == nil || !retry.Transient(err)
}

// connOf gives access to the connection of one member.
type connOf struct{}

func (connOf) Build(conn any) (balancer.Producer, func()) { return conn, func() {} }
