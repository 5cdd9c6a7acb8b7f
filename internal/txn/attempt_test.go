package txn

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	v3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/retry"
)

// present is a KV in which each key has been modified at revision 9.
type present struct{ v3.KV }

func (present) Get(_ context.Context, key string, _ ...v3.OpOption) (*v3.GetResponse, error) {
	kv := &mvccpb.KeyValue{Key: []byte(key), Value: []byte("new"), ModRevision: 9}
	return &v3.GetResponse{Header: &pb.ResponseHeader{Revision: 9}, Kvs: []*mvccpb.KeyValue{kv}}, nil
}

func TestAKeyThatWasWrittenIsNotRead(t *testing.T) {
	client := v3.NewCtxClient(t.Context())
	client.KV = present{}
	a := &Attempt{options: Options{Ctx: t.Context(), Level: Serializable, Conn: retry.NewClient(client)}}
	a.batch, a.page = 1, 1
	err := a.run(func(s *Attempt) error {
		s.Put("k", "mine")
		require.Equal(t, "mine", s.Get("k"))
		require.True(t, a.reads.empty())
		require.Equal(t, "mine", s.Get("k", "other"))
		require.Len(t, a.reads.keys, 2, "all of several keys are protected")
		return context.Canceled
	})
	require.Equal(t, context.Canceled, err)
}

// compacting is a KV that has only its latest revision.
type compacting struct{ present }

func (c compacting) Get(ctx context.Context, key string, opts ...v3.OpOption) (*v3.GetResponse, error) {
	if v3.OpGet(key, opts...).Rev() != 0 {
		return nil, rpctypes.ErrCompacted
	}
	return c.present.Get(ctx, key, opts...)
}

func TestAPatientTransactionOutlastsCompactions(t *testing.T) {
	client := v3.NewCtxClient(t.Context())
	client.KV = compacting{}
	o := Options{Ctx: t.Context(), Level: Serializable, Patient: true, Conn: retry.NewClient(client), Contention: new(Contention)}
	attempts := 0
	_, err := Run(client, func(a *Attempt) error {
		attempts++
		a.Get("first")
		if attempts <= maxLostRevisions {
			a.Get("second")
		}
		return nil
	}, o)
	require.NoError(t, err)
	require.Equal(t, maxLostRevisions+1, attempts)
}
