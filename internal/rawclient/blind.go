package rawclient

import (
	"reflect"
	"runtime"
	"slices"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
)

// A dial option is opaque, and the program may have overwritten its slice since the dial. But an option can do nothing except
// change the settings of the connection, which are private fields of gRPC's. So this file judges those.
//
// A setting is blind if no value of it gets the context of a call. It may get that of a connection, as a dialer and transport
// credentials do, which gRPC derives from context.Background. Or it may get messages, as a compressor does.
//
// What a program registers with gRPC for the whole process is not judged, with or without dial options. So a balancer that it has
// registered in place of gRPC's round_robin sees shared requests.

// blindSettings has the blind fields of gRPC's dialOptions and transport.ConnectOptions, with their types.
var blindSettings = map[string]string{
	// How to connect.
	"authority":                "string",
	"block":                    "bool",
	"bs":                       "backoff.Strategy",
	"defaultScheme":            "string",
	"Dialer":                   "func(context.Context, string) (net.Conn, error)",
	"disableHealthCheck":       "bool",
	"enableLocalDNSResolution": "bool",
	"FailOnNonTempDialError":   "bool",
	"idleTimeout":              "time.Duration",
	"KeepaliveParams":          "keepalive.ClientParameters",
	"minConnectTimeout":        "func() time.Duration",
	"returnLastError":          "bool",
	"timeout":                  "time.Duration",
	"TransportCredentials":     "credentials.TransportCredentials",
	"useProxy":                 "bool",
	"UserAgent":                "string",

	// How to send.
	"BufferPool":            "mem.BufferPool",
	"compressorV0":          "grpc.Compressor",
	"dc":                    "grpc.Decompressor",
	"disableRetry":          "bool",
	"InitialConnWindowSize": "int32",
	"InitialWindowSize":     "int32",
	"maxCallAttempts":       "int",
	"MaxHeaderListSize":     "*uint32",
	"ReadBufferSize":        "int",
	"SharedWriteBuffer":     "bool",
	"StaticWindowSize":      "bool",
	"WriteBufferSize":       "int",
}

// blindValues has the fields that may get the context of a call, but that etcd's client sets itself, or that have some blind
// values. Each function reports whether a value is blind.
var blindValues = map[string]func(reflect.Value) bool{
	"unaryInt":          isEtcdsInterceptor,
	"streamInt":         isEtcdsInterceptor,
	"PerRPCCredentials": areEtcdsCredentials,
	"resolvers":         areEtcdsResolvers,
	"callOptions":       areBlindCallOptions,
}

// transportSettings is the field of dialOptions that has the ConnectOptions.
const transportSettings = "copts"

const etcdClientPath = "go.etcd.io/etcd/client/v3"

// isBlind reports whether conn was dialed with nothing that can get the context of a call, apart from what etcd's client adds.
// It reports false if conn has a chain of interceptors, even of passive ones, because gRPC hides the first of a chain in a closure.
func isBlind(conn *grpc.ClientConn) bool {
	return areBlind(connSettings.valueIn(reflect.ValueOf(conn)))
}

// areBlind reports whether each field of an addressable struct is unset or known to be blind.
func areBlind(settings reflect.Value) bool {
	if settings.Kind() != reflect.Struct {
		return false
	}

	for field := range settings.Type().Fields() {
		value, blind := fieldPath{field.Name}.valueIn(settings), false
		switch isBlindValue := blindValues[field.Name]; {
		case value.IsZero():
			blind = true
		case field.Name == transportSettings:
			blind = areBlind(value)
		case isBlindValue != nil:
			blind = isBlindValue(value)
		default:
			blind = blindSettings[field.Name] == field.Type.String()
		}
		if !blind {
			return false
		}
	}
	return true
}

func isEtcdsInterceptor(v reflect.Value) bool {
	return v.Kind() == reflect.Func && strings.HasPrefix(runtime.FuncForPC(v.Pointer()).Name(), etcdClientPath+".")
}

func areEtcdsCredentials(v reflect.Value) bool {
	all, _ := reflect.TypeAssert[[]credentials.PerRPCCredentials](v)
	return len(all) == 1 && etcdsAmong(all) != nil
}

// areEtcdsResolvers uses reflection where a type assertion would make each program import gRPC's package resolver.
func areEtcdsResolvers(v reflect.Value) bool {
	if v.Kind() != reflect.Slice || v.Len() != 1 {
		return false
	}
	t := reflect.TypeOf(v.Index(0).Interface())
	return t != nil && t.Kind() == reflect.Pointer && t.Elem().PkgPath() == etcdClientPath+"/internal/resolver"
}

func areBlindCallOptions(v reflect.Value) bool {
	all, ok := reflect.TypeAssert[[]grpc.CallOption](v)
	return ok && !slices.ContainsFunc(all, maySeeContext)
}

func maySeeContext(o grpc.CallOption) bool {
	switch o.(type) {
	case grpc.MaxRecvMsgSizeCallOption, grpc.MaxSendMsgSizeCallOption, grpc.FailFastCallOption, grpc.CompressorCallOption:
		return false
	default:
		return true
	}
}
