package rawclient

import (
	"context"
	"slices"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
)

// If a request ends with the status Canceled or DeadlineExceeded while its context lives, etcd's client sends it
// again, even if it writes (unaryClientInterceptor in client/v3). That status may come from a proxy, or from the
// timeout of an interceptor, after etcd has applied the request. etcd itself sends DeadlineExceeded too, for a request
// that has waited in vain for a leader and was not applied. The status does not tell these cases apart.

type withoutResendKey struct{}

// WithoutResend returns a context whose transactions etcd's client does not send again if they may have been applied.
// It applies to Txn of [Client.KV], unless the program has replaced that API.
func WithoutResend(ctx context.Context) context.Context {
	return context.WithValue(ctx, withoutResendKey{}, true)
}

// cancelBeforeResend returns opts, with an option that calls cancel before the client looks at such a status.
// [noRetriesOption] would also stop what is safe: the client's logins, and its retries after a learner's refusal.
func cancelBeforeResend(opts []grpc.CallOption, cancel context.CancelFunc) []grpc.CallOption {
	var server peer.Peer
	return append(slices.Clip(opts), grpc.Peer(&server), grpc.OnFinish(func(err error) {
		// gRPC doesn't promise to fill in the peer before it calls OnFinish, and 1.76 doesn't. The client then
		// resends as usual, and TestWithoutResend fails.
		sent := server.Addr != nil // otherwise it has timed out while it waited for a connection
		if code := status.Code(err); sent && (code == codes.Canceled || code == codes.DeadlineExceeded) {
			cancel()
		}
	}))
}
