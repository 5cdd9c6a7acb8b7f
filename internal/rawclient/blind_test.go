package rawclient

import (
	"context"
	"net"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	v3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/namespace"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/resolver/manual"
	"google.golang.org/grpc/stats"
)

// settingsThatNeedPassive are those of gRPC's settings that may get the context of a call, or that nobody has shown not to.
var settingsThatNeedPassive = []string{
	"chainUnaryInts", "chainStreamInts", "StatsHandlers", "binaryLogger", "CredsBundle",
	"disableServiceConfig", "defaultServiceConfig", "defaultServiceConfigRawJSON", // these choose the balancer
	"channelzParent", "ChannelzParent", "clientConnProvider",
}

// Each setting of a connection has been judged by reading gRPC's source. If gRPC adds or changes one, a client that has it set
// shares nothing until its options are marked as passive. If it is set by default, that goes for every client with dial options.
func TestBlind_KnowsEverySetting(t *testing.T) {
	var check func(reflect.Type)
	check = func(settings reflect.Type) {
		for field := range settings.Fields() {
			switch {
			case field.Name == transportSettings:
				check(field.Type)
			case blindValues[field.Name] == nil && !slices.Contains(settingsThatNeedPassive, field.Name):
				assert.Equal(t, blindSettings[field.Name], field.Type.String(), "gRPC has a new or changed setting %s.%s", settings, field.Name)
			}
		}
	}

	settings := connSettings.typeIn(reflect.TypeFor[grpc.ClientConn]())
	require.NotNil(t, settings)
	check(settings)
}

//nolint:staticcheck // programs still pass the deprecated ones
func blindOptions() map[string]grpc.DialOption {
	dial := func(ctx context.Context, address string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "tcp", address)
	}
	return map[string]grpc.DialOption{
		"block":      grpc.WithBlock(),
		"insecure":   grpc.WithTransportCredentials(insecure.NewCredentials()),
		"keepalive":  grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: time.Minute}),
		"backoff":    grpc.WithConnectParams(grpc.ConnectParams{Backoff: backoff.DefaultConfig, MinConnectTimeout: time.Minute}),
		"dialer":     grpc.WithContextDialer(dial),
		"sizes":      grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(1<<30), grpc.MaxCallSendMsgSize(1<<30), grpc.WaitForReady(true)),
		"window":     grpc.WithInitialWindowSize(1 << 20),
		"user agent": grpc.WithUserAgent("shop"),
		"no proxy":   grpc.WithNoProxy(),
	}
}

func sightedOptions() map[string]grpc.DialOption {
	unary := func(ctx context.Context, m string, req, resp any, cc *grpc.ClientConn, next grpc.UnaryInvoker, opts ...grpc.CallOption) error {
		return next(ctx, m, req, resp, cc, opts...)
	}
	stream := func(
		ctx context.Context, d *grpc.StreamDesc, cc *grpc.ClientConn, m string, next grpc.Streamer, opts ...grpc.CallOption,
	) (grpc.ClientStream, error) {
		return next(ctx, d, cc, m, opts...)
	}
	return map[string]grpc.DialOption{
		"unary":            grpc.WithUnaryInterceptor(unary),
		"unary chain":      grpc.WithChainUnaryInterceptor(unary),
		"stream":           grpc.WithStreamInterceptor(stream),
		"stream chain":     grpc.WithChainStreamInterceptor(stream),
		"stats handler":    grpc.WithStatsHandler(idleHandler{}),
		"credentials":      grpc.WithPerRPCCredentials(emptyCredentials{}),
		"call credentials": grpc.WithDefaultCallOptions(grpc.WaitForReady(true), grpc.PerRPCCredentials(emptyCredentials{})),
		"service config":   grpc.WithDefaultServiceConfig(`{"loadBalancingConfig": [{"pick_first": {}}]}`),
		"no config":        grpc.WithDisableServiceConfig(),
		"resolver":         grpc.WithResolvers(manual.NewBuilderWithScheme("shop")),
	}
}

type emptyCredentials struct{}

func (emptyCredentials) RequireTransportSecurity() bool { return false }

func (emptyCredentials) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	return map[string]string{}, nil
}

type idleHandler struct{}

func (idleHandler) TagRPC(ctx context.Context, _ *stats.RPCTagInfo) context.Context   { return ctx }
func (idleHandler) TagConn(ctx context.Context, _ *stats.ConnTagInfo) context.Context { return ctx }
func (idleHandler) HandleRPC(context.Context, stats.RPCStats)                         {}
func (idleHandler) HandleConn(context.Context, stats.ConnStats)                       {}

// dialWith returns a client of the address with the options, and with what else the function sets.
func dialWith(t *testing.T, address string, configure func(*v3.Config), opts ...grpc.DialOption) *v3.Client {
	config := v3.Config{Endpoints: []string{address}, Logger: zap.NewNop(), DialOptions: opts}
	configure(&config)
	client, err := v3.New(config)
	require.NoError(t, err)
	t.Cleanup(func() { client.Close() })
	return client
}

func asItIs(*v3.Config) {}

// If this fails for a blind option, a client with that option shares nothing until it is marked as passive.
func TestBlind_Options(t *testing.T) {
	address := serveTokens(t)
	for setup, configure := range map[string]func(*v3.Config){
		"plain":    asItIs,
		"password": func(c *v3.Config) { c.Username, c.Password = "shop", "secret" },
		"token": func(c *v3.Config) {
			if token := reflect.ValueOf(c).Elem().FieldByName("Token"); token.IsValid() { // older clients don't have it
				token.SetString("a.b.c")
			}
		},
	} {
		for name, blind := range blindOptions() {
			assert.True(t, New(dialWith(t, address, configure, blind)).Unseen(), "%s, %s", setup, name)
		}
		for name, sighted := range sightedOptions() {
			assert.False(t, New(dialWith(t, address, configure, grpc.WithNoProxy(), sighted)).Unseen(), "%s, %s", setup, name)
		}
	}
}

func TestBlind_WithTLSAndANamespace(t *testing.T) {
	client := dialWith(t, serve(t, nil), asItIs, grpc.WithTransportCredentials(credentials.NewTLS(nil)))
	client.KV, client.Watcher = namespace.NewKV(client.KV, "shop/"), namespace.NewWatcher(client.Watcher, "shop/")
	require.True(t, New(client).Unseen())
}

// A second append to the program's slice can replace an option after the dial.
func TestBlind_GoesByTheConnection(t *testing.T) {
	address := serve(t, nil)
	for name, sighted := range sightedOptions() {
		opts := []grpc.DialOption{sighted}
		client := dialWith(t, address, asItIs, opts...)
		opts[0] = grpc.WithNoProxy()
		assert.False(t, New(client).Unseen(), name)
	}
}

// The passive interceptor makes a chain, behind which the program's own would be hidden.
func TestBlind_NotBesideAPassiveInterceptor(t *testing.T) {
	sighted := sightedOptions()
	client := dialWith(t, serve(t, nil), asItIs, append(Own(sighted["unary chain"]), sighted["unary"])...)
	require.False(t, New(client).Unseen())
}

func TestBlind_FailsClosed(t *testing.T) {
	type router = func(context.Context) string
	route := func(context.Context) string { return "" }
	for name, tc := range map[string]struct {
		settings any
		blind    bool
	}{
		"known":                      {&struct{ block bool }{true}, true},
		"unknown, but unset":         {&struct{ route router }{}, true},
		"unknown":                    {&struct{ route router }{route}, false},
		"unknown, of the transport":  {&struct{ copts struct{ Route router } }{struct{ Route router }{route}}, false},
		"known with another type":    {&struct{ block router }{route}, false},
		"transport of another shape": {&struct{ copts router }{route}, false},
		"interceptors in a list":     {&struct{ unaryInt []router }{[]router{route}}, false},
		"call options in a function": {&struct{ callOptions router }{route}, false},
		"no struct":                  {new(int), false},
	} {
		assert.Equal(t, tc.blind, areBlind(reflect.ValueOf(tc.settings).Elem()), name)
	}
	require.False(t, isBlind(nil))
}
