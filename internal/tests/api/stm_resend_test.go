package api_test

import (
	"context"
	"net"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
)

// impatientProxy passes requests on, and responds with err in place of the response to the first commit.
type impatientProxy struct {
	pb.UnimplementedKVServer
	etcd    pb.KVClient
	err     error
	commits atomic.Int64
}

func (p *impatientProxy) Range(ctx context.Context, r *pb.RangeRequest) (*pb.RangeResponse, error) {
	return p.etcd.Range(ctx, r)
}

func (p *impatientProxy) Txn(ctx context.Context, r *pb.TxnRequest) (*pb.TxnResponse, error) {
	resp, err := p.etcd.Txn(ctx, r)
	if len(r.Compare) == 0 { // a read
		return resp, err
	}
	if p.commits.Add(1) == 1 {
		return nil, p.err
	}
	return resp, err
}

func (p *impatientProxy) start(t *testing.T) (endpoint string) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	server := grpc.NewServer()
	pb.RegisterKVServer(server, p)
	t.Cleanup(server.Stop)
	go server.Serve(listener)
	return listener.Addr().String()
}

// By itself, etcd's client sends a request again after these statuses.
func TestSTM_CommitThatAProxyGivesUpIsNotSentAgain(t *testing.T) {
	t.Parallel()
	for _, code := range []codes.Code{codes.Canceled, codes.DeadlineExceeded} {
		t.Run(code.String(), func(t *testing.T) {
			t.Parallel()
			s := newSTMFixture(t, server(t))
			proxy := &impatientProxy{etcd: pb.NewKVClient(s.outside.ActiveConnection()), err: status.Error(code, "given up")}

			_, err := concurrency.NewSTM(etcdtest.Dial(t, proxy.start(t)), func(stm concurrency.STM) error {
				stm.Put(s.key("tally"), stm.Get(s.key("tally"))+"I")
				return nil
			})
			require.Equal(t, "I", s.value(t, "tally"))
			require.ErrorIs(t, err, concurrency.ErrCommitUnknown)
			require.ErrorIs(t, err, proxy.err)
		})
	}
}
