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
	"google.golang.org/grpc/status"
)

// etcd's default tokens stay alive only on members that see them. So after a move, each request may be refused,
// and etcd's client logs in for each. That can take more CPU time than the member has, so they share a login.

const (
	// shareFor is how long a login takes on further callers. One that is stuck, as behind a proxy, then holds up
	// only a few.
	shareFor = 500 * time.Millisecond
	// loginTimeout ends a login whose callers have long gone.
	loginTimeout = time.Minute
)

type loginKey struct {
	conn           *grpc.ClientConn
	name, password string
}

// A login runs in the background. If it ended with its first caller, a server that is slower than the
// callers' deadlines would begin one after the other, and complete none.
type login struct {
	began time.Time
	done  chan struct{} // closed when the fields below are set
	resp  pb.AuthenticateResponse
	err   error
}

// logins has the latest login of each client, while it is in flight.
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
	if !isLogin || !ok {
		return invoke(ctx, method, req, resp, cc, opts...)
	}
	send := func(resp *pb.AuthenticateResponse) error {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), loginTimeout)
		defer cancel()
		return invoke(ctx, method, req, resp, cc, slices.DeleteFunc(slices.Clone(opts), writesToCaller)...)
	}
	for ctx.Err() == nil {
		l, started := all.join(loginKey{cc, user.Name, user.Password}, send)
		select {
		case <-ctx.Done():
		case <-l.done:
			if l.err == nil {
				result.Header, result.Token = l.resp.Header, l.resp.Token
			}
			if l.err == nil || started || appliesToAll(l.err) {
				return l.err
			}
		}
	}
	return status.FromContextError(ctx.Err()).Err()
}

// join returns a recent login, or starts one that calls send.
func (all *logins) join(key loginKey, send func(*pb.AuthenticateResponse) error) (l *login, started bool) {
	all.mu.Lock()
	defer all.mu.Unlock()
	if l = all.latest[key]; l != nil && time.Since(l.began) < shareFor {
		return l, false
	}
	l = &login{began: time.Now(), done: make(chan struct{})}
	all.latest[key] = l
	go func() {
		defer close(l.done)
		l.err = send(&l.resp)
		all.mu.Lock()
		defer all.mu.Unlock()
		if all.latest[key] == l {
			delete(all.latest, key)
		}
	}()
	return l, true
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
