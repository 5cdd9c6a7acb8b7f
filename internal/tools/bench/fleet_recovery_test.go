package bench

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"path"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	upstream "go.etcd.io/etcd/client/v3/concurrency"
	"google.golang.org/grpc"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
)

const (
	recoveryReplicas = 100
	recoveryTTL      = 10 // seconds
	// A call is bad if it fails or takes longer than slowCall. A fleet has recovered when none has been bad for calmPeriod.
	slowCall, calmPeriod = 2 * time.Second, 10 * time.Second
	// maxRecovery is reported for a fleet that takes even longer.
	maxRecovery = time.Minute
)

// BenchmarkScaleRecovery reports how long a lightly loaded fleet with a password takes to recover once etcd is back.
// Virtual time can't show that, because there a login takes no CPU time from other requests.
func BenchmarkScaleRecovery(b *testing.B) {
	outages := []struct {
		name   string
		length time.Duration
		cause  func(cluster, *testing.B, time.Duration)
	}{
		{"a pause of 6 s", 6 * time.Second, cluster.pause},
		{"a restart after 2 s", 2 * time.Second, cluster.restart},
	}
	for _, o := range outages {
		b.Run("outage="+o.name, func(b *testing.B) {
			compare(b, lastingLockers, func(b *testing.B, l lastingLocker) {
				c := startCluster(b, password)
				load := startLightLoad(b, c, l)
				require.Less(b, load.awaitCalm(), maxRecovery, "the fleet was never calm")

				load.logins.Store(0)
				o.cause(c, b, brief(o.length))

				b.ReportMetric(0, "ns/op")
				b.ReportMetric(load.awaitCalm().Seconds(), "recovery-sec")
				b.ReportMetric(float64(load.logins.Load())/float64(scaled(recoveryReplicas)), "logins/replica")
			})
		})
	}
}

// A lastingLocker is a way to lock that outlasts the loss of a session. It ends with its client.
type lastingLocker struct {
	name  string
	start func(*testing.B, *clientv3.Client) lockFunc
}

func (l lastingLocker) String() string { return l.name }

var lastingLockers = []lastingLocker{
	{"upstream", func(b *testing.B, client *clientv3.Client) lockFunc {
		current := keepSession(b, func() (*upstream.Session, error) { return upstream.NewSession(client, upstream.WithTTL(recoveryTTL)) })
		return func(ctx context.Context, name string, work func()) error {
			return hold(ctx, upstream.NewMutex(current(), name), work)
		}
	}},
	{"Mutex.Lock", func(b *testing.B, client *clientv3.Client) lockFunc {
		current := keepSession(b, func() (*concurrency.Session, error) {
			return concurrency.NewSession(client, concurrency.WithTTL(recoveryTTL))
		})
		return func(ctx context.Context, name string, work func()) error {
			return hold(ctx, concurrency.NewMutex(current(), name), work)
		}
	}},
	{"Locks.Do", func(_ *testing.B, client *clientv3.Client) lockFunc {
		locks := concurrency.NewLocks(client, concurrency.WithTTL(recoveryTTL))
		return func(ctx context.Context, name string, work func()) error {
			return locks.Do(ctx, name, func(context.Context, *concurrency.Held) error { work(); return nil })
		}
	}},
}

// keepSession opens a session, and another one a second after each loss.
func keepSession[S interface{ Done() <-chan struct{} }](b *testing.B, open func() (S, error)) (current func() S) {
	first, err := open()
	require.NoError(b, err)
	var latest atomic.Pointer[S]
	latest.Store(&first)
	current = func() S { return *latest.Load() }

	ctx := b.Context()
	go func() {
		for ctx.Err() == nil {
			<-current().Done()
			time.Sleep(time.Second)
			if next, err := open(); err == nil {
				latest.Store(&next)
			}
		}
	}()
	return current
}

// A lightLoad is a fleet whose replicas each take a free lock once a second, and write a key under it.
type lightLoad struct {
	logins atomic.Int64

	mu      sync.Mutex
	lastBad time.Time // when the latest bad call began
}

func startLightLoad(b *testing.B, c cluster, l lastingLocker) *lightLoad {
	load := new(lightLoad)
	var calls []func(context.Context) error
	for range scaled(recoveryReplicas) {
		client := c.client(b, grpc.WithChainUnaryInterceptor(load.countLogins))
		lock := l.start(b, client)
		call := func(ctx context.Context) error {
			var workErr error
			err := lock(ctx, fmt.Sprint("locks/", rand.Int()), func() { _, workErr = client.Put(ctx, "data", "") })
			return errors.Join(err, workErr)
		}

		// The first call may log in, so the replicas start one after the other.
		require.NoError(b, call(b.Context()))
		etcdtest.Settle()
		calls = append(calls, call)
	}

	ctx := b.Context()
	for _, call := range calls {
		go func() {
			for ctx.Err() == nil {
				time.Sleep(time.Duration(rand.ExpFloat64() * float64(brief(time.Second))))
				go load.judge(ctx, call)
			}
		}()
	}
	return load
}

func (l *lightLoad) countLogins(
	ctx context.Context, method string, req, resp any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
) error {
	if path.Base(method) == "Authenticate" {
		l.logins.Add(1)
	}
	return invoke(ctx, method, req, resp, conn, opts...)
}

// judge makes a call, and records it as soon as it is bad.
func (l *lightLoad) judge(ctx context.Context, call func(context.Context) error) {
	began := time.Now()
	recordBad := func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		if began.After(l.lastBad) {
			l.lastBad = began
		}
	}
	late := time.AfterFunc(slowCall, recordBad)
	defer late.Stop()

	ctx, cancel := context.WithTimeout(ctx, recoveryTTL*time.Second)
	defer cancel()
	if err := call(ctx); err != nil {
		recordBad()
	}
}

// awaitCalm waits until the fleet has recovered, and returns how long from now the last bad call began.
func (l *lightLoad) awaitCalm() time.Duration {
	for start := time.Now(); ; time.Sleep(100 * time.Millisecond) {
		l.mu.Lock()
		took := max(l.lastBad.Sub(start), 0)
		l.mu.Unlock()

		if took >= maxRecovery || time.Since(start) > took+brief(calmPeriod) {
			return min(took, maxRecovery)
		}
	}
}
