package member

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/status"

	"example.com/etcd/concurrency/internal/rawclient"
)

// etcd's default tokens stay alive only on members that see them. So after a move, each request may be refused,
// and etcd's client logs in for each. That can take more CPU time than the member has, so they share a login.

// shareFor is how long a login takes on further callers. One that is stuck, as behind a proxy, then holds up
// only a few.
const shareFor = 500 * time.Millisecond

type loginKey struct {
	conn           *grpc.ClientConn
	name, password string
}

// A login runs in the background. If it ended with its first caller, a server that is slower than the
// callers' deadlines would begin one after the other, and complete none.
type login struct {
	callers sync.WaitGroup
	done    chan struct{} // closed when the fields below are set
	resp    pb.AuthenticateResponse
	err     error
}

// logins has the login of each client that takes on further callers.
type logins struct {
	mu     sync.Mutex
	latest map[loginKey]*login
}

// intercept is a [grpc.UnaryClientInterceptor].
func (all *logins) intercept(
	ctx context.Context, method string, req, resp any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
) error {
	user, isLogin := req.(*pb.AuthenticateRequest)
	result, ok := resp.(*pb.AuthenticateResponse)
	// gRPC says why there is no connection only to the request whose deadline passes, so then each sends its own.
	if !isLogin || !ok || cc.GetState() != connectivity.Ready {
		return invoke(ctx, method, req, resp, cc, opts...)
	}
	send := func(ctx context.Context, resp *pb.AuthenticateResponse) error {
		return invoke(ctx, method, req, resp, cc, slices.DeleteFunc(slices.Clone(opts), writesToCaller)...)
	}
	for ctx.Err() == nil {
		l, started := all.join(ctx, loginKey{cc, user.Name, user.Password}, send)
		if !l.wait(ctx) {
			break
		}
		if l.err == nil {
			result.Header, result.Token = l.resp.Header, l.resp.Token
		}
		if l.err == nil || started || appliesToAll(l.err) {
			return l.err
		}
	}
	return status.FromContextError(ctx.Err()).Err()
}

// interceptRefusedLogin sends a login again without the client's token, if that is why it was refused. etcd 3.4.23
// does so, and would lock the client out of a member that has lost the token in a restart.
func interceptRefusedLogin(
	ctx context.Context, method string, req, resp any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
) error {
	err := invoke(ctx, method, req, resp, cc, opts...)
	if _, isLogin := req.(*pb.AuthenticateRequest); isLogin && errors.Is(rpctypes.Error(err), rpctypes.ErrInvalidAuthToken) {
		return rawclient.WithoutToken(cc, func() error { return invoke(ctx, method, req, resp, cc, opts...) })
	}
	return err
}

// join returns a recent login, or starts one that calls send. The caller has to wait for it.
func (all *logins) join(
	ctx context.Context, key loginKey, send func(context.Context, *pb.AuthenticateResponse) error,
) (l *login, started bool) {
	all.mu.Lock()
	defer all.mu.Unlock()
	if l = all.latest[key]; l != nil {
		l.callers.Add(1)
		return l, false
	}
	l = &login{done: make(chan struct{})}
	l.callers.Add(1)
	all.latest[key] = l
	stopSharing := sync.OnceFunc(func() {
		all.mu.Lock()
		defer all.mu.Unlock()
		delete(all.latest, key)
	})
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	abandon := time.AfterFunc(shareFor, func() {
		stopSharing()
		l.callers.Wait()
		cancel() // otherwise all logins of an outage would reach the server when it ends
	})
	go func() {
		defer cancel()
		l.err = send(ctx, &l.resp)
		abandon.Stop()
		stopSharing()
		close(l.done)
	}()
	return l, true
}

// wait reports whether the login has ended before ctx.
func (l *login) wait(ctx context.Context) bool {
	defer l.callers.Done()
	select {
	case <-l.done:
		return true
	case <-ctx.Done():
		return false
	}
}

// appliesToAll reports whether the error of a login is independent of its caller's metadata.
func appliesToAll(err error) bool {
	refusal, ok := errors.AsType[rpctypes.EtcdError](rpctypes.Error(err))
	return ok && !errors.Is(refusal, rpctypes.ErrNoLeader)
}

// writesToCaller reports whether gRPC would set a variable of a caller, who may have returned.
func writesToCaller(o grpc.CallOption) bool {
	switch o.(type) {
	case grpc.PeerCallOption, grpc.HeaderCallOption, grpc.TrailerCallOption:
		return true
	}
	return false
}
