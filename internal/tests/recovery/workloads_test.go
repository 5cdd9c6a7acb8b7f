package recovery_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/tests/library"
)

// A call is one piece of work, in virtual time. Each has another n.
type call func(ctx context.Context, n int) error

// A workload is what each process of a service does.
type workload struct {
	name     string
	limit    float64 // the calls a second that upstream can take
	here     func(*process) call
	upstream func(*process) call // the same work with upstream; may be nil
}

// dialOptions returns an interceptor that is not passive if the name begins with Seen. The calls then share nothing.
func (w workload) dialOptions() []grpc.DialOption {
	if strings.HasPrefix(w.name, "Seen") {
		return []grpc.DialOption{grpc.WithChainUnaryInterceptor(passOn)}
	}
	return nil
}

func passOn(
	ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
) error {
	return invoke(ctx, method, req, reply, cc, opts...)
}

// Upstream sends two requests for a free lock, five for a busy one, and two for a session.
const (
	freeLimit    = capacity / 2.0
	busyLimit    = capacity / 5.0
	sessionLimit = capacity / 4.0
)

var workloads = []workload{
	{"FreeMutexes", freeLimit, freeMutexes, freeMutexes},
	{"FreeLocks", freeLimit, freeLocks, freeMutexes},
	{"BusyMutex", busyLimit, busyMutex, busyMutex},
	{"BusyLocks", busyLimit, busyLocks(nil), busyMutex},
	{"Readers", busyLimit, busyLocks(nil, []concurrency.LockOption{concurrency.Shared()}, nil), busyMutex},
	{"Permits", busyLimit, busyLocks([]concurrency.LockOption{concurrency.Permits(2)}), busyMutex},
	{"LocalMutex", busyLimit, localMutex, busyMutex},
	{"Sessions", sessionLimit, sessions, sessions},
	{"BoundSessions", sessionLimit, boundSessions, boundSessions},
	{"Unshared", freeLimit, unshared, unshared},
	{"SeenLocks", freeLimit, freeLocks, freeMutexes},
	{"SeenBusyLocks", busyLimit, busyLocks(nil), busyMutex},
	{"SeenRush", 2 * capacity, rush, nil},                // more calls than the server can take requests
	{"SeenStandbys", capacity / 2, beside(standby), nil}, // each wait has audits of its own
	{"Traced", freeLimit, traced, freeMutexes},
	{"ExtraSessions", freeLimit, extraSessions, freeMutexes},
	{"Standbys", capacity, beside(standby), nil},
	{"Candidates", capacity, beside(candidate), nil},
	{"Retry", capacity, beside(retrying), nil},
	{"Barriers", capacity, beside(barrier), nil},
}

func lockAndUnlock(ctx context.Context, m library.Mutex) error {
	if err := m.Lock(ctx); err != nil {
		return err
	}
	return m.Unlock(context.WithoutCancel(ctx))
}

func noWork(context.Context, *concurrency.Held) error { return nil }

func untilCanceled(ctx context.Context) error {
	<-ctx.Done()
	return ctx.Err()
}

// freeMutexes takes another lock in each call.
func freeMutexes(p *process) call {
	return func(ctx context.Context, n int) error {
		s, err := p.session()
		if err != nil {
			return err
		}
		return lockAndUnlock(ctx, s.NewMutex(fmt.Sprint("orders/", n)))
	}
}

// unshared is freeMutexes with gRPC metadata, so that no batch relieves the server.
func unshared(p *process) call {
	lock := freeMutexes(p)
	return func(ctx context.Context, n int) error {
		return lock(metadata.AppendToOutgoingContext(ctx, "tenant", "shop"), n)
	}
}

func freeLocks(p *process) call {
	locks := p.newLocks()
	return func(ctx context.Context, n int) error { return locks.Do(ctx, fmt.Sprint("orders/", n), noWork) }
}

// extraSessions is freeLocks for a user other than root, who gets more sessions when calls pile up.
func extraSessions(p *process) call {
	p.client.Username = "shop"
	return freeLocks(p)
}

// traced is freeLocks with a hook that is busy for 70% of the time too.
func traced(p *process) call {
	locks := p.newLocks(concurrency.WithTrace(&concurrency.Trace{
		Joined: func(concurrency.LineEvent) { time.Sleep(time.Duration(*processes) * time.Second / freeLimit) },
	}))
	return func(ctx context.Context, n int) error { return locks.Do(ctx, fmt.Sprint("orders/", n), noWork) }
}

// busyMutex takes the same lock in all calls. They exclude each other only if each has a session to itself, so they
// take one from a pool.
func busyMutex(p *process) call {
	const size = 16
	pool := make(chan *process, size)
	for range size {
		worker := newProcess(p.t, p.lib, p.client)
		_, err := worker.session()
		require.NoError(p.t, err)
		pool <- worker
	}

	return func(ctx context.Context, _ int) error {
		worker := <-pool
		defer func() { pool <- worker }()
		s, err := worker.session()
		if err != nil {
			return err
		}
		return lockAndUnlock(ctx, s.NewMutex("stock"))
	}
}

// busyLocks takes the same lock in all calls, with each of the given options in turn.
func busyLocks(options ...[]concurrency.LockOption) func(*process) call {
	return func(p *process) call {
		locks := p.newLocks()
		return func(ctx context.Context, n int) error {
			return locks.Do(ctx, "stock", noWork, options[n%len(options)]...)
		}
	}
}

// rush asks for one lock far more often than it is released, with a MaxWait below the shorter deadline. For such a call,
// ErrLocked is a proper answer. The server is overloaded if each call that gives up costs it a write.
func rush(p *process) call {
	locks := p.newLocks()
	work := func(context.Context, *concurrency.Held) error {
		time.Sleep(500 * time.Millisecond)
		return nil
	}
	return func(ctx context.Context, _ int) error {
		err := locks.Do(ctx, "stock", work, concurrency.MaxWait(700*time.Millisecond))
		if errors.Is(err, concurrency.ErrLocked) {
			return nil
		}
		return err
	}
}

func localMutex(p *process) call {
	return func(ctx context.Context, _ int) error {
		s, err := p.session()
		if err != nil {
			return err
		}
		return lockAndUnlock(ctx, concurrency.NewLocalMutex(s.(library.Bare).Bare(), "stock"))
	}
}

// sessions opens a session for each free lock.
func sessions(p *process) call {
	return func(ctx context.Context, n int) error {
		s, err := p.open(p.t.Context())
		if err != nil {
			return err
		}
		defer s.Close()
		return lockAndUnlock(ctx, s.NewMutex(fmt.Sprint("orders/", n)))
	}
}

// boundSessions is sessions with the context of the call. Close then can't revoke the lease of a call that is late.
func boundSessions(p *process) call {
	return func(ctx context.Context, n int) error {
		s, err := p.open(ctx)
		if err != nil {
			return err
		}
		defer s.Close()
		return lockAndUnlock(ctx, s.NewMutex(fmt.Sprint("orders/", n)))
	}
}

// A wait lasts for as long as nothing disturbs it.
type wait func(ctx context.Context, p *process, name string) error

// beside has each process wait for many names, while its calls are plain reads, which nothing can make cheaper.
func beside(w wait) func(*process) call {
	const names = 20
	return func(p *process) call {
		for i := range names {
			p.keepRunning(func(ctx context.Context) error { return w(ctx, p, fmt.Sprint("shards/", i)) })
		}
		time.Sleep(time.Second)

		return func(ctx context.Context, _ int) error {
			_, err := p.client.Get(ctx, "setting")
			return err
		}
	}
}

func standby(ctx context.Context, p *process, name string) error {
	s, err := p.session()
	if err != nil {
		return err
	}
	return s.NewMutex(name).(library.Doer).Do(ctx, untilCanceled)
}

// candidate observes its election too.
func candidate(ctx context.Context, p *process, name string) error {
	return concurrency.RunLeader(ctx, p.client, name, "replica", untilCanceled,
		concurrency.WithTTL(int(ttl.Seconds())), concurrency.WithStatus(new(concurrency.LeaderStatus)))
}

func retrying(ctx context.Context, p *process, name string) error {
	_, err := concurrency.NewSTM(p.client, func(stm concurrency.STM) error {
		if stm.Get(name) == "" {
			stm.Retry()
		}
		return nil
	}, concurrency.WithAbortContext(ctx))
	return err
}

// barrier waits for a process that never comes.
func barrier(ctx context.Context, p *process, name string) error {
	s, err := p.session()
	if err != nil {
		return err
	}
	return concurrency.NewDoubleBarrier(s.(library.Bare).Bare(), name, 3*(*processes)).Enter(ctx)
}
