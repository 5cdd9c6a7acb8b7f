package contention

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/stretchr/testify/assert"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"example.com/etcd/concurrency/internal/etcdtest/virtual"
	"example.com/etcd/concurrency/internal/tests/library"
)

// A service runs the transactions of a row with one library.
type service struct {
	row
	bubble  *virtual.Bubble
	library library.Library
	prefix  string // of its keys
	conns   []*clientv3.Client
	*counts
}

// counts are shared by the services of a mix.
type counts struct {
	requests atomic.Int64
	looped   atomic.Int64 // transactions that [service.loop] has started
}

// newService returns a service whose clients and keys have not been used yet.
func newService(b *virtual.Bubble, r row, lib library.Library, name string) *service {
	s := &service{row: r, bubble: b, library: lib, prefix: lib.Name + "/" + name + "/", counts: new(counts)}
	jitter := r.roundTrip * time.Duration(r.jitter) / 100
	for i := range r.clients {
		client, network := b.Client(fmt.Sprint(s.prefix, i), grpc.WithChainUnaryInterceptor(s.intercept))
		network.SetRoundTrip(virtual.RoundTrip{Min: r.roundTrip - jitter, Max: r.roundTrip + jitter})
		s.conns = append(s.conns, client)
	}

	if r.server == saturated {
		b.Server().SetCapacity(1000)
	}
	for b.Server().Backlog() > 0 { // left by the service before
		time.Sleep(time.Second)
	}
	return s
}

// beside returns a service that runs the transactions of r on the clients and keys of s.
func (s *service) beside(r row) *service {
	other := *s
	other.row = r
	return &other
}

// numberKey is the key of a transaction's number in its context.
type numberKey struct{}

// intercept counts and delays the requests. A disk delays a commit before it takes effect.
func (s *service) intercept(
	ctx context.Context, method string, req, resp any, conn *grpc.ClientConn, send grpc.UnaryInvoker, opts ...grpc.CallOption,
) error {
	// Transactions that get their turns at one instant would draw their latencies in any order, so runs would differ.
	number, _ := ctx.Value(numberKey{}).(int)
	time.Sleep(time.Duration(1+number) * time.Nanosecond)

	requests := s.requests.Add(1)
	if s.server == lopsided && requests%3 == 0 {
		defer time.Sleep(5 * s.roundTrip)
	}
	if txn, ok := req.(*pb.TxnRequest); ok && len(txn.Success) > 0 && txn.Success[0].GetRequestPut() != nil {
		time.Sleep(s.sync)
	}
	return send(ctx, method, req, resp, conn, opts...)
}

// transact runs the transaction with a number for a caller, and reports whether it has committed before ctx ended.
func (s *service) transact(ctx context.Context, caller, number int) bool {
	_, err := s.library.Transact(s.conns[caller%len(s.conns)], func(stm library.STM) error {
		s.apply(stm, number)
		return nil
	}, library.TxnOptions{Level: int(s.level), Ctx: context.WithValue(ctx, numberKey{}, number)})
	if ctx.Err() == nil {
		assert.NoError(s.bubble.T(), err)
	}
	return err == nil
}

func (s *service) apply(stm library.STM, number int) {
	// A transaction makes the same choices in each attempt, and with both libraries.
	rng := s.bubble.Rand(strconv.Itoa(number))
	switch onlyShared := rng.IntN(2) == 0; {
	case s.callers == mixed && onlyShared:
		s.updateShared(stm, rng)
	case s.order == sharedFirst:
		s.updateShared(stm, rng)
		s.updateOwn(stm, number)
	default:
		s.updateOwn(stm, number)
		s.updateShared(stm, rng)
	}
}

func (s *service) updateShared(stm library.STM, rng *rand.Rand) {
	twoOf := func(n int) {
		for _, i := range rng.Perm(n)[:2] {
			s.increment(stm, fmt.Sprint("account/", i))
		}
	}

	switch s.shared {
	case counter:
		s.increment(stm, "counter")
	case allocator:
		id := s.increment(stm, "counter")
		s.increment(stm, fmt.Sprint("item/", id))
	case quota:
		s.increment(stm, fmt.Sprint("tenant/", rng.IntN(4)))
		s.increment(stm, "total")
	case pair:
		twoOf(2)
	case smallBank:
		twoOf(5)
	case largeBank:
		twoOf(50)
	case price:
		s.increment(stm, "price")
	case both:
		for _, i := range rng.Perm(2) {
			s.increment(stm, []string{"counter", "price"}[i])
		}
	case priced:
		stm.Get(s.prefix + "price")
		s.increment(stm, "counter")
	case pricing:
		s.increment(stm, "counter")
		stm.Put(s.prefix+"price", "1")
	}
}

func (s *service) updateOwn(stm library.STM, number int) {
	for i := range s.own {
		s.increment(stm, fmt.Sprint("own/", number, "/", i))
	}
	time.Sleep(s.work)
}

func (s *service) increment(stm library.STM, key string) int {
	n, _ := strconv.Atoi(stm.Get(s.prefix + key)) // a missing key counts as 0
	stm.Put(s.prefix+key, strconv.Itoa(n+1))
	return n + 1
}
