package rawclient

import (
	"context"
	"errors"
	"reflect"
	"slices"
	"sync"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	v3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
)

// tokenStore is where etcd's client keeps the token that it sends with each request.
type tokenStore interface {
	UpdateAuthToken(token string)
	PerRPCCredentials() credentials.PerRPCCredentials
}

// CanLogIn reports whether the client has a password, and [Client.LogIn] works.
func (c *Client) CanLogIn() bool {
	return c.tokens != nil && c.client.Username != "" && c.client.Password != ""
}

// StreamsShareLogins reports whether streams that are opened together cost only one login.
func (c *Client) StreamsShareLogins() bool { return c.sharesLogins }

func sharesLogins(client *v3.Client) bool {
	options, _ := config[[]grpc.DialOption](client, "DialOptions")
	return slices.ContainsFunc(options, func(o grpc.DialOption) bool {
		own, ok := o.(OwnOption)
		return ok && own.SharesLogins
	})
}

// Token returns the token of a client that [Client.CanLogIn], or "" if it has none at the moment.
func (c *Client) Token() string { return tokenIn(c.tokens.PerRPCCredentials()) }

// LogIn replaces the client's token, as the client does after a server has rejected it.
func (c *Client) LogIn(ctx context.Context) error {
	resp, err := c.client.Authenticate(ctx, c.client.Username, c.client.Password)
	switch {
	case errors.Is(err, rpctypes.ErrAuthNotEnabled):
		c.tokens.UpdateAuthToken("")
	case err != nil:
		return err
	default:
		c.tokens.UpdateAuthToken(resp.Token)
	}
	return nil
}

type withoutLoginKey struct{}

// WithoutLogin returns a context whose requests fail if their token is rejected, instead of logging in.
// It applies to [Client.Commit], to Get and Txn of [Client.KV], and to Grant, Revoke and TimeToLive of
// [Client.Lease], unless the program has replaced that API.
func WithoutLogin(ctx context.Context) context.Context {
	return context.WithValue(ctx, withoutLoginKey{}, true)
}

// loginOptions returns opts, with the option for [WithoutLogin] if ctx asks for it.
func loginOptions(ctx context.Context, opts []grpc.CallOption) []grpc.CallOption {
	if ctx.Value(withoutLoginKey{}) == nil {
		return opts
	}
	return append(slices.Clip(opts), noLoginOption())
}

var noLoginOption = zeroingOption("retryAuth")

// zeroingOption returns a call option that sets one of the retry settings of the client's interceptor to zero.
// If the client has changed, the option does nothing. The type of such options is private, so it is taken from
// one that the client passes for a read.
func zeroingOption(setting string) func() grpc.CallOption {
	return sync.OnceValue(func() (option grpc.CallOption) {
		defer func() {
			if recover() != nil {
				option = grpc.EmptyCallOption{}
			}
		}()
		spy, kv := new(optionSpy), v3.RetryKVClient(&v3.Client{})
		field(kv, "kc").Set(reflect.ValueOf(spy))
		_, _ = kv.Range(context.Background(), nil)

		made := reflect.New(reflect.TypeOf(spy.opts[0]))
		apply := field(made.Interface(), "applyFunc")
		apply.Set(reflect.MakeFunc(apply.Type(), func(args []reflect.Value) []reflect.Value {
			field(args[0].Interface(), setting).SetZero()
			return nil
		}))
		apply.Call([]reflect.Value{reflect.New(apply.Type().In(0).Elem())}) // panics here rather than in a request
		return made.Elem().Interface().(grpc.CallOption)
	})
}

// optionSpy records the options of a read.
type optionSpy struct {
	pb.KVClient
	opts []grpc.CallOption
}

func (s *optionSpy) Range(_ context.Context, _ *pb.RangeRequest, opts ...grpc.CallOption) (*pb.RangeResponse, error) {
	s.opts = opts
	return nil, errors.ErrUnsupported
}
