package differential

import (
	"context"

	"example.com/etcd/concurrency/internal/tests/library"
)

// observer reads Observe beside a campaign, as a standby does that compares each leader with Key.
type observer struct {
	reported string        // the key of the last leader
	own      func() string // what Key returned then
}

// startObserver starts an observer that ends with ctx.
func (w *world) startObserver(ctx context.Context, e library.Election) *observer {
	// Upstream's Key is a data race during a campaign, so it is called when the step is over. It does
	// not change between the join and the victory.
	o := &observer{own: e.Key}
	responses := e.Observe(ctx)
	go func() {
		for resp := range responses {
			o.reported = string(resp.Kvs[0].Key)
			if w.lib.Name != library.Upstream.Name {
				key := e.Key()
				o.own = func() string { return key }
			}
		}
	}()
	return o
}

// sawVictory may be called only when all messages have arrived.
func (o *observer) sawVictory() bool { return o.reported != "" && o.reported == o.own() }
