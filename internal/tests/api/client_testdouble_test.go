package api_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// keepAliveDouble implements only Grant and KeepAlive. Its other methods panic.
type keepAliveDouble struct {
	clientv3.Lease

	responses chan *clientv3.LeaseKeepAliveResponse
	err       error // from KeepAlive
}

func (*keepAliveDouble) Grant(context.Context, int64) (*clientv3.LeaseGrantResponse, error) {
	return &clientv3.LeaseGrantResponse{ID: 1}, nil
}

func (d *keepAliveDouble) KeepAlive(context.Context, clientv3.LeaseID) (<-chan *clientv3.LeaseKeepAliveResponse, error) {
	return d.responses, d.err
}

func clientWithDouble(t *testing.T) (*clientv3.Client, *keepAliveDouble) {
	c := clientv3.NewCtxClient(t.Context())
	double := &keepAliveDouble{responses: make(chan *clientv3.LeaseKeepAliveResponse)}
	c.Lease = double
	return c, double
}

func TestSession_TestDoubleEndsWithItsChannel(t *testing.T) {
	for _, id := range []clientv3.LeaseID{clientv3.NoLease, 1} {
		synctest.Test(t, func(t *testing.T) {
			c, double := clientWithDouble(t)
			s, err := concurrency.NewSession(c, concurrency.WithLease(id))
			require.NoError(t, err)
			double.responses <- &clientv3.LeaseKeepAliveResponse{}
			time.Sleep(10 * s.TTL())
			require.NoError(t, s.Health())
			close(double.responses)
			synctest.Wait()
			require.Equal(t, concurrency.ErrLeaseGone, context.Cause(s.Ctx()))
		})
	}
}

func TestSession_TestDoubleWithAServerKeepsTheDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, double := clientWithDouble(t)
		s, err := concurrency.NewSession(c)
		require.NoError(t, err)
		double.responses <- &clientv3.LeaseKeepAliveResponse{ResponseHeader: &pb.ResponseHeader{ClusterId: 1}}
		time.Sleep(s.TTL())
		require.Equal(t, concurrency.ErrDeadline, context.Cause(s.Ctx()))
	})
}

func TestNewSession_ReturnsTheErrorOfATestDouble(t *testing.T) {
	c, double := clientWithDouble(t)
	double.err = errors.New("injected")
	_, err := concurrency.NewSession(c)
	require.Equal(t, double.err, err)
}

type closableDouble struct{ *keepAliveDouble }

func (closableDouble) Close() error { return nil }

// The double would grant a lease although its client is closed, and panic when asked to revoke it.
func TestNewSession_FailsOnAClosedClientWithATestDouble(t *testing.T) {
	c, double := clientWithDouble(t)
	c.Lease = closableDouble{double}
	c.Close()
	_, err := concurrency.NewSession(c, concurrency.WithContext(t.Context()))
	require.Equal(t, context.Canceled, err)
}

// stubbedDouble adds methods with fixed responses.
type stubbedDouble struct {
	*keepAliveDouble

	renewal clientv3.LeaseKeepAliveResponse
}

func (d stubbedDouble) KeepAliveOnce(context.Context, clientv3.LeaseID) (*clientv3.LeaseKeepAliveResponse, error) {
	return &d.renewal, nil
}

func (stubbedDouble) TimeToLive(context.Context, clientv3.LeaseID, ...clientv3.LeaseOption) (*clientv3.LeaseTimeToLiveResponse, error) {
	return &clientv3.LeaseTimeToLiveResponse{}, nil
}

func TestSession_TestDoubleNeedsOneWayToRenew(t *testing.T) {
	renewed := clientv3.LeaseKeepAliveResponse{ID: 1, TTL: 60}
	for name, change := range map[string]func(*stubbedDouble){
		"empty responses":       func(*stubbedDouble) {},
		"KeepAlive fails":       func(d *stubbedDouble) { d.renewal, d.err = renewed, errors.New("not implemented") },
		"KeepAlive returns nil": func(d *stubbedDouble) { d.renewal, d.responses = renewed, nil },
	} {
		for _, id := range []clientv3.LeaseID{clientv3.NoLease, 1} {
			synctest.Test(t, func(t *testing.T) {
				c, double := clientWithDouble(t)
				stubbed := stubbedDouble{keepAliveDouble: double}
				change(&stubbed)
				c.Lease = stubbed
				s, err := concurrency.NewSession(c, concurrency.WithLease(id))
				require.NoError(t, err, name)
				time.Sleep(10 * s.TTL())
				require.NoError(t, s.Health(), name)
			})
		}
	}
}

// Only a response that is wholly empty comes from a stub.
func TestSession_TestDoubleReportsThatTheLeaseIsGone(t *testing.T) {
	for name, renewal := range map[string]clientv3.LeaseKeepAliveResponse{
		"with its ID":            {ID: 1},
		"with a negative TTL":    {TTL: -1},
		"with a server's header": {ResponseHeader: &pb.ResponseHeader{ClusterId: 1}},
	} {
		synctest.Test(t, func(t *testing.T) {
			c, double := clientWithDouble(t)
			c.Lease = stubbedDouble{double, renewal}
			s, err := concurrency.NewSession(c)
			require.NoError(t, err, name)
			time.Sleep(s.TTL() / 2)
			require.Equal(t, concurrency.ErrLeaseGone, context.Cause(s.Ctx()), name)
		})
	}
}

// A session on a double doesn't look for inherited keys, so it would wait behind them for good.
func TestSession_ServerWithoutAClusterIDIsNoTestDouble(t *testing.T) {
	t.Parallel()
	omit := func(ctx context.Context, method string, req, resp any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
		err := invoke(ctx, method, req, resp, cc, opts...)
		if status, ok := resp.(*pb.LeaseTimeToLiveResponse); ok && err == nil {
			status.Header = &pb.ResponseHeader{Revision: status.Header.Revision}
		}
		return err
	}
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, killed, _ := remote(b)
		former, name := session(t, killed), prefix(t)
		require.NoError(t, concurrency.NewRWMutex(former, name).RLock(t.Context()))
		require.NoError(t, killed.Close())

		c, _ := b.Client("restarted", grpc.WithChainUnaryInterceptor(omit))
		heir := session(t, c, concurrency.WithLease(former.Lease()))
		require.NoError(t, concurrency.NewMutex(heir, name).TryLock(t.Context()))
	})
}
