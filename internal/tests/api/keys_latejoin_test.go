package api_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
)

// A join that got no response may put its key again after the key was used. Whatever has protected that key from
// deletion must not protect the late ticket.

// strandNextTxn fails the next transaction of p as if its connection had broken. The server gets it when land is called.
func (s *service) strandNextTxn(p *process) (land func()) {
	var stranded *pb.TxnRequest
	p.setGateway(func(_ context.Context, txn *pb.TxnRequest) error {
		p.setGateway(nil)
		stranded = proto.CloneOf(txn)
		return fault.ErrLostAnswer
	})
	return func() { s.repeat([]*pb.TxnRequest{stranded}) }
}

// requireQueueEmpties gives the sweeper time, and requires that the lock "lock" is free.
func (s *service) requireQueueEmpties() {
	s.T().Helper()
	s.Sleep(5 * time.Second)
	require.Empty(s.T(), etcdtest.Keys(s.T(), s.outside, "lock"))
}

func TestLateJoin_AfterTheReleaseLeavesNoKey(t *testing.T) {
	eachWithSuffix(t, func(t *testing.T, s *service, p *process, open func(string) holder) {
		h, land := open("lock"), s.strandNextTxn(p)
		takeRepeatedly(t, h, 1)
		land()
		s.requireQueueEmpties()
	})
}

func TestLateJoin_AfterAHookHasPanickedLeavesNoKey(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		p := s.process("process", concurrency.WithTrace(&concurrency.Trace{Acquired: func(concurrency.LineEvent) { panic(errWork) }}))
		h, land := viaSession(readerOf)(t, p, "lock"), s.strandNextTxn(p)
		require.Panics(t, func() { _ = h.take(t.Context()) })
		land()
		s.requireQueueEmpties()
	})
}

// An RWMutex that writes has no use for the key of its reader.
func TestLateJoin_OfAReaderThatNowWritesLeavesNoKey(t *testing.T) {
	t.Parallel()
	for name, readAndWrite := range map[string]func(*testing.T, *service, *process, *concurrency.RWMutex) (land func()){
		"EvictedReader": func(t *testing.T, s *service, p *process, m *concurrency.RWMutex) func() {
			land := s.strandNextTxn(p)
			require.NoError(t, m.RLock(t.Context()))
			held := m.Ctx()
			_, err := s.outside.Delete(t.Context(), m.Key())
			require.NoError(t, err)
			requireClosed(t, held.Done(), "the read lock")
			require.NoError(t, m.Lock(t.Context()))
			return land
		},
		"ReaderThatGivesUp": func(t *testing.T, s *service, p *process, m *concurrency.RWMutex) func() {
			rival := lockOf(session(t, s.outside), "lock")
			require.NoError(t, rival.take(t.Context()))
			land := s.strandNextTxn(p)
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			require.Equal(t, context.DeadlineExceeded, m.RLock(ctx))
			require.NoError(t, rival.giveBack(t.Context()))
			require.NoError(t, m.Lock(t.Context()))
			return land
		},
	} {
		t.Run(name, func(t *testing.T) {
			runService(t, func(t *testing.T, s *service) {
				p := s.process("process")
				own := session(t, p.client)
				m := concurrency.NewRWMutex(own, "lock")
				land := readAndWrite(t, s, p, m)
				land()
				require.NoError(t, m.Unlock(t.Context()))
				s.requireQueueEmpties()
			})
		})
	}
}

// The holder has not noticed its eviction, and its Unlock is for the former ticket.
func TestLateJoin_InPlaceOfAnEvictedHolderBlocksNoCall(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		l.name = prefix(t) // all servers in virtual time grant the same lease IDs
		l.mutex = l.handle()
		require.NoError(t, l.mutex.Lock(t.Context()))
		l.delete(t, l.mutex.Key())
		l.put(t, l.mutex.Key(), l.session.Lease())

		reader := etcdtest.Go(func() error { return l.rw().RLock(t.Context()) })
		etcdtest.Settle()
		require.NoError(t, l.mutex.Unlock(t.Context()))
		require.NoError(t, promptly(t, reader))
	})
}

// The release that also joins for the next call arrives after that call has joined by itself, and has failed.
func TestLateJoin_OfAHandOverLeavesNoKey(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		p := s.process("process")
		held := mustAcquire(t, p.Locks, "lock")
		next := startBlocked(t, t.Context(), viaLocks()(t, p, "lock").take)
		var handOver []*pb.TxnRequest
		p.setGateway(func(_ context.Context, txn *pb.TxnRequest) error {
			switch {
			case !strings.Contains(txn.String(), held.Key()):
				return nil
			case handOver == nil:
				handOver = append(handOver, proto.CloneOf(txn))
				return fault.ErrLostAnswer
			}
			return rpctypes.ErrGRPCPermissionDenied
		})
		require.NoError(t, held.Release(t.Context()))
		require.ErrorIs(t, next.Wait(t), rpctypes.ErrPermissionDenied)
		s.Sleep(time.Second)

		s.repeat(handOver)
		p.setGateway(nil)
		s.requireQueueEmpties()
	})
}
