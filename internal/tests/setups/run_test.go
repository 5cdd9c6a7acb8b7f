package setups

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing/synctest"
	"time"
	"weak"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
	"google.golang.org/grpc"

	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/rawclient"
	"example.com/etcd/concurrency/internal/tests/library"
)

const (
	// patience is how long a call may take before it counts as hanging. etcd's client retries for 2.5 s.
	patience = 10 * time.Second
	// pause is long enough for the requests in flight, and for those that they cause.
	pause = time.Second
)

var (
	errHangs  = errors.New("hangs")
	errPanics = errors.New("panics")
)

// A run is one program with one package and a client of its own.
type run struct {
	*server
	lib library.Library

	// The steps of a setup change these fields.
	config       clientv3.Config
	cancelConfig context.CancelFunc // cancels config.Context
	client       *clientv3.Client
	lender       *clientv3.Client // whose connection client uses, if it has none
	namespace    string
	ctx          context.Context // of the program's calls
	passCtx      bool            // sessions and transactions get ctx too

	change   step // what midway does
	cleanups []func() error
	log      *observer.ObservedLogs
	outcome  outcome
}

type runKey struct{}

// start returns a run whose client is ready for a program.
func (s *server) start(lib library.Library, v variant) *run {
	core, log := observer.New(zap.WarnLevel)
	r := &run{server: s, lib: lib, passCtx: v.passCtx, change: v.midway, log: log}
	r.ctx = context.WithValue(s.t.Context(), runKey{}, r) // so that whoever keeps a context keeps the client
	r.config = clientv3.Config{
		Endpoints: []string{endpoint},
		Logger:    zap.New(core),
		// The mark lets calls share beside the failover options too.
		DialOptions: rawclient.Own(grpc.WithContextDialer(s.wire.dial)),
	}
	for _, step := range v.build {
		step(r)
	}
	r.connect()
	return r
}

// play runs a program, and leaves the server empty.
func (s *server) play(lib library.Library, v variant, p program) outcome {
	before := goroutines()
	r := s.start(lib, v)
	p.run(r)
	r.exit()

	o := r.outcome
	o.client = weak.Make(r.client)
	o.keys, o.leases = s.deleteKeys(home), s.revokeLeases()
	o.renewals, o.requests = s.requests.take()
	o.goroutines = goroutinesSince(before)
	for _, entry := range r.log.All() {
		fields := entry.ContextMap()
		o.warnings = append(o.warnings, fmt.Sprintf("%s: %v: %v", entry.Message, fields["method"], fields["error"]))
	}
	return o
}

// connect returns the client. If there is none yet, it makes one from r.config.
func (r *run) connect() *clientv3.Client {
	if r.client == nil {
		c, err := clientv3.New(r.config)
		r.must(err)
		r.use(c)
	}
	return r.client
}

// use makes c the program's client.
func (r *run) use(c *clientv3.Client) {
	r.client = c
	r.atExit(c.Close)
}

func (r *run) atExit(f func() error) { r.cleanups = append(r.cleanups, f) }

// exit closes the clients at once, as a program's deferred calls do, and lets the server notice it.
func (r *run) exit() {
	r.call("exit", func(context.Context) error {
		for _, f := range slices.Backward(r.cleanups) {
			f() // fails if the setup has closed the client
		}
		return nil
	})
	time.Sleep(pause)
}

// midway makes the change of the setup, if it has one.
func (r *run) midway() {
	if r.change != nil {
		synctest.Wait()
		r.change(r)
	}
}

// call records the result of f, and reports whether it has succeeded.
func (r *run) call(name string, f func(context.Context) error) bool {
	return r.await(name, r.begin(f))
}

// begin calls f in the background.
func (r *run) begin(f func(context.Context) error) *etcdtest.Call {
	return etcdtest.Go(func() (err error) {
		defer func() {
			if p := recover(); p != nil {
				err = fmt.Errorf("%w: %v", errPanics, p)
			}
		}()
		return f(r.ctx)
	})
}

// await records the result of a call, and reports whether it has succeeded.
func (r *run) await(name string, c *etcdtest.Call) bool {
	err := errHangs
	select {
	case <-c.Done():
		err = c.Err()
	case <-time.After(patience):
	}
	r.outcome.results = append(r.outcome.results, result{name, err})
	return err == nil
}

// check records a condition like the result of a call.
func (r *run) check(name string, holds bool) {
	var err error
	if !holds {
		err = errors.New("not so")
	}
	r.outcome.results = append(r.outcome.results, result{name, err})
}

// optionCtx returns the context for WithContext and WithAbortContext, or nil if the program omits them.
func (r *run) optionCtx() context.Context {
	if r.passCtx {
		return r.ctx
	}
	return nil
}
