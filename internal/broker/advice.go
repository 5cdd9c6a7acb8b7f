package broker

import (
	"sync/atomic"

	v3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"example.com/etcd/concurrency/internal/rawclient"
)

// busyJoins is how many joins in flight would gain much from batches.
const busyJoins = 8

// An advice tells a program once that its own code keeps a busy Broker from batching. The zero value is ready to use.
type advice struct {
	joins atomic.Int64 // in flight
	given atomic.Bool
}

// beginJoin is called before a join that goes alone because code of the program may see it.
func (a *advice) beginJoin(client *v3.Client) {
	if a.joins.Add(1) < busyJoins {
		return
	}

	alreadyGiven := a.given.Swap(true)
	if !alreadyGiven {
		rawclient.Logger(client).Warn("concurrency: Locks can't batch its calls, because the client has wrappers or dial options that "+
			"may treat them differently. If they treat all calls alike, pass the options through concurrency.Passive",
			zap.String("see", "docs/performance.md#no-speed-up"))
	}
}

func (a *advice) endJoin() { a.joins.Add(-1) }
