package api_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
)

// etcd 3.2 compares only the first key of a range, and so does a proxy that drops the field.
func TestIgnoredRanges_TryOfTheHoldersSessionKeepsItsKey(t *testing.T) {
	t.Parallel()
	for _, k := range handleKinds {
		t.Run(k.name, func(t *testing.T) {
			runService(t, func(t *testing.T, s *service) {
				p := s.process("old server")
				p.setGateway(func(_ context.Context, txn *pb.TxnRequest) error {
					for _, c := range txn.Compare {
						c.RangeEnd = nil
					}
					return nil
				})
				own := session(t, p.client)
				holder, second := k.handle(own, "lock"), k.handle(own, "lock")
				if second.try == nil {
					return
				}

				require.NoError(t, holder.take(t.Context()))
				before := etcdtest.Keys(t, s.outside, holder.Key())
				if err := second.try(t.Context()); err != nil {
					require.ErrorIs(t, err, concurrency.ErrLocked)
				}
				s.Sleep(time.Minute)
				require.Subset(t, etcdtest.Keys(t, s.outside, "lock/"), before)
				require.NoError(t, holder.Ctx().Err())
			})
		})
	}
}
