package rawclient

import (
	"reflect"

	"go.etcd.io/etcd/client/v3/namespace"
)

// The wrappers of package namespace.
var (
	namespacedKV      = namespace.NewKV(nil, "")
	namespacedLease   = namespace.NewLease(nil, "")
	namespacedWatcher = namespace.NewWatcher(nil, "")
)

// withoutNamespaces removes the wrappers of api that have the type of namespaced, and returns the
// prefix that they add to each key.
func withoutNamespaces[API any](api, namespaced API) (inner API, prefix string) {
	for reflect.TypeOf(api) == reflect.TypeOf(namespaced) {
		pfx := field(api, "pfx") // a string or a []byte
		if !pfx.IsValid() || !pfx.CanConvert(reflect.TypeFor[string]()) {
			break
		}
		prefix = pfx.Convert(reflect.TypeFor[string]()).String() + prefix
		api = fieldAs[API](api, reflect.TypeFor[API]().Name())
	}
	return api, prefix
}
