// Package clientkind selects the kind of client that the fixtures give to black-box tests.
//
// The calls of a plain client share requests, watches and values. Those of a client with an interceptor that is not passive
// share nothing, and take other paths through the library. So the tests run with each kind:
//
//	make black-box CLIENT=plain
//	make black-box CLIENT=intercepted
//
// The Makefile passes the kind in the environment variable CONCURRENCY_TEST_CLIENT. Without it, clients are plain.
package clientkind

import (
	"context"
	"fmt"
	"os"
	"testing"

	"google.golang.org/grpc"

	"example.com/etcd/concurrency/internal/rawclient"
)

const variable = "CONCURRENCY_TEST_CLIENT"

// Intercepted reports whether the tests run with clients whose calls share nothing.
func Intercepted() bool {
	switch kind := os.Getenv(variable); kind {
	case "", "plain":
		return false
	case "intercepted":
		return true
	default:
		panic(fmt.Sprintf("clientkind: %s is %q; want plain or intercepted", variable, kind))
	}
}

// DialOptions returns the dial options for a client of the selected kind. They include opts, which don't affect the kind.
func DialOptions(opts ...grpc.DialOption) []grpc.DialOption {
	if Intercepted() {
		return append(rawclient.Own(opts...), grpc.WithChainUnaryInterceptor(passOn))
	}
	return rawclient.Own(opts...)
}

// passOn is a real interceptor, because a client whose options can't see a call shares like a plain one.
func passOn(ctx context.Context, method string, req, resp any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
	return invoke(ctx, method, req, resp, cc, opts...)
}

// Pick returns the value for the selected kind, such as a count of requests.
func Pick[T any](plain, intercepted T) T {
	if Intercepted() {
		return intercepted
	}
	return plain
}

// NeedsSharing leaves a test to the run with plain clients. It is for a test of what calls share, which the argument names.
func NeedsSharing(tb testing.TB, what string) {
	tb.Helper()
	if Intercepted() {
		tb.Skip("the calls of an intercepted client don't share " + what) //nolint:forbidigo // the other run has the test
	}
}
