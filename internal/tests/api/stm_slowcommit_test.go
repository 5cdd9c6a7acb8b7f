package api_test

import (
	"context"
	"io"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
)

// The only commit whose duration is known took longer than the others may, and has no successor. In virtual time.
func TestSTM_OneSlowCommitStopsNoOthers(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		p := s.process("process")
		p.setGateway(func(context.Context, *pb.TxnRequest) error {
			p.setGateway(nil)
			s.Sleep(600 * time.Millisecond)
			return nil
		})
		var running sync.WaitGroup
		running.Go(func() {
			attempts := 0
			_, _ = concurrency.NewSTM(p.client, func(stm concurrency.STM) error {
				stm.Put("key", stm.Get("key")+"slow")
				if attempts++; attempts > 1 {
					s.Sleep(30 * time.Millisecond)
					return io.EOF
				}
				return nil
			})
		})
		var committed atomic.Int64
		for i := range 200 {
			s.Sleep(20 * time.Millisecond)
			running.Go(func() {
				ctx, cancel := context.WithTimeout(t.Context(), 500*time.Millisecond)
				defer cancel()
				_, err := concurrency.NewSTM(p.client, func(stm concurrency.STM) error {
					stm.Put("key", stm.Get("key")+".")
					return nil
				}, concurrency.WithAbortContext(ctx))
				if err == nil && i >= 100 {
					committed.Add(1)
				}
			})
		}
		running.Wait()
		require.EqualValues(t, 100, committed.Load())
	})
}

// No later transaction comes that could notice that the server is fast again.
func TestSTM_WaitersOutliveASlowCommit(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		p := s.process("process")
		p.setGateway(func(context.Context, *pb.TxnRequest) error {
			p.setGateway(nil)
			_, err := s.outside.Put(t.Context(), "key", "changed")
			s.Sleep(4 * time.Second)
			return err
		})
		var waiters []*etcdtest.Call
		attempts := 0
		_, err := concurrency.NewSTM(p.client, func(stm concurrency.STM) error {
			stm.Put("key", stm.Get("key")+"slow")
			if attempts++; attempts == 1 {
				return nil
			}
			for range 2 {
				waiters = append(waiters, etcdtest.Go(func() error {
					ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
					defer cancel()
					_, err := concurrency.NewSTM(p.client, func(stm concurrency.STM) error {
						stm.Put("key", stm.Get("key")+".")
						return nil
					}, concurrency.WithAbortContext(ctx))
					return err
				}))
			}
			s.Sleep(30 * time.Millisecond)
			return io.EOF
		})
		require.Equal(t, io.EOF, err)
		for _, waiter := range waiters {
			require.NoError(t, waiter.Wait(t))
		}
	})
}
