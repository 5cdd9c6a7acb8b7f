package rawclient

import (
	"cmp"

	v3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

// Logger returns the logger of the client, or a silent one if it has none. Logging runs the program's code, so the caller
// must hold no mutex.
func Logger(client *v3.Client) *zap.Logger {
	if client.Ctx() == nil { // a struct literal, which may panic if it is asked for its logger
		return zap.NewNop()
	}
	return cmp.Or(client.GetLogger(), zap.NewNop())
}
