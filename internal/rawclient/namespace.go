package rawclient

import "reflect"

// A namespaceType is the type with which package namespace wraps an API.
type namespaceType[API any] struct {
	wrapper reflect.Type
	inner   field[API, API]
	prefix  field[API, string]
}

func declareNamespace[API any](sample API, inner, prefix string) namespaceType[API] {
	n := namespaceType[API]{inner: declare[API](sample, inner), prefix: declare[string](sample, prefix)}
	if wrapper := reflect.TypeOf(sample); n.inner.fits(wrapper) && n.prefix.fits(wrapper) {
		n.wrapper = wrapper // otherwise a namespace counts as any other wrapper
	}
	return n
}

// unwrap removes the namespaces around api, and returns the prefix that they add to each key.
func (n namespaceType[API]) unwrap(api API) (inner API, prefix string) {
	for n.wrapper != nil && reflect.TypeOf(api) == n.wrapper {
		api, prefix = n.inner.of(api), n.prefix.of(api)+prefix
	}
	return api, prefix
}
