package rawclient

import (
	"context"
	"errors"
	"slices"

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
	config, _ := configOf(client)
	return slices.ContainsFunc(config.DialOptions, func(o grpc.DialOption) bool {
		own, ok := o.(OwnOption)
		return ok && own.SharesLogins
	})
}

// Token returns the token of a client that [Client.CanLogIn], or "" if it has none at the moment.
func (c *Client) Token() string { return tokenIn(c.tokens.PerRPCCredentials()) }

// SetToken replaces the token of a client that [Client.CanLogIn].
func (c *Client) SetToken(token string) { c.tokens.UpdateAuthToken(token) }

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
