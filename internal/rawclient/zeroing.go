package rawclient

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"sync"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	v3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
)

// declareZeroingOption returns a function that returns the [zeroingOption], and adds that to [details].
func declareZeroingOption(applyField, setting string) func() grpc.CallOption {
	option := sync.OnceValue(func() grpc.CallOption { return zeroingOption(fieldPath{applyField}, fieldPath{setting}) })
	declareCheck(fmt.Sprintf("the retry setting %s of clientv3, or the %s of its call options", setting, applyField), func() bool {
		_, doesNothing := option().(grpc.EmptyCallOption)
		return !doesNothing
	})
	return option
}

// zeroingOption returns a call option that sets one of the retry settings of the client's interceptor to zero.
// If the client has changed, the option does nothing. The type of such options is private, so it is taken from
// one that the client passes for a read. That type has a function in applyField, which changes the settings.
func zeroingOption(applyField, setting fieldPath) (option grpc.CallOption) {
	defer func() {
		if recover() != nil {
			option = grpc.EmptyCallOption{}
		}
	}()
	spy, kv := new(optionSpy), v3.RetryKVClient(&v3.Client{})
	*plainKVClient.addressIn(kv) = spy
	_, _ = kv.Range(context.Background(), nil)

	made := reflect.New(reflect.TypeOf(spy.opts[0]))
	apply := applyField.valueIn(made)
	apply.Set(reflect.MakeFunc(apply.Type(), func(args []reflect.Value) []reflect.Value {
		setting.valueIn(args[0]).SetZero()
		return nil
	}))
	apply.Call([]reflect.Value{reflect.New(apply.Type().In(0).Elem())}) // panics here rather than in a request
	return made.Elem().Interface().(grpc.CallOption)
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
