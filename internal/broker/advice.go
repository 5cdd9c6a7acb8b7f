package broker

import (
	"context"
	"strings"
	"sync/atomic"

	v3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"example.com/etcd/concurrency/internal/contexts"
	"example.com/etcd/concurrency/internal/rawclient"
)

// busyJoins is how many joins in flight would gain much from batches.
const busyJoins = 8

// An advice tells a program once why a busy Broker can't batch. The zero value is ready to use.
type advice struct {
	joins atomic.Int64 // in flight
	given atomic.Bool
}

// beginJoin is called before the join of a call that may not share. unseen is [rawclient.Client.Unseen].
func (a *advice) beginJoin(ctx context.Context, client *v3.Client, unseen bool) {
	if a.joins.Add(1) < busyJoins {
		return
	}
	if alreadyGiven := a.given.Swap(true); alreadyGiven {
		return
	}

	var reasons []string
	fields := []zap.Field{zap.String("see", "docs/performance.md#no-speed-up")}
	if !unseen {
		reasons = append(reasons, "the client has wrappers or dial options that may treat them differently "+
			"(if they treat all calls alike, pass all the options through concurrency.Passive)")
	}
	if headers := contexts.ScopeHeaders(ctx); len(headers) > 0 {
		reasons = append(reasons, "their contexts have gRPC metadata by which a gateway may treat them differently")
		fields = append(fields, zap.Strings("headers", headers))
	}
	rawclient.Logger(client).Warn("concurrency: Locks can't batch its calls, because "+strings.Join(reasons, ", and "), fields...)
}

func (a *advice) endJoin() { a.joins.Add(-1) }
