package observe

import (
	"context"
	"iter"

	v3 "go.etcd.io/etcd/client/v3"
)

// Leader has the fields of concurrency.Leader, which documents them.
type Leader struct {
	Key      string
	Rev      int64
	Value    string
	Revision int64
}

// LeaderIn returns the zero Leader for a response without keys.
func LeaderIn(resp *v3.GetResponse) Leader {
	if len(resp.Kvs) == 0 {
		return Leader{}
	}
	kv := resp.Kvs[0]
	return Leader{string(kv.Key), kv.CreateRevision, string(kv.Value), resp.Header.Revision}
}

// Leaders iterates over what [Run] reports, including vacancies. Every loop begins with the present state.
func Leaders(ctx context.Context, c Config) iter.Seq2[Leader, error] {
	c.Vacancies = true
	return func(yield func(Leader, error) bool) {
		ctx, cancel := context.WithCancel(ctx)
		out, end := make(chan *v3.GetResponse), make(chan error, 1)
		go func() {
			defer close(out)
			end <- Run(ctx, c, out)
		}()
		defer func() {
			cancel()
			for range out { // until Run has returned
			}
		}()

		for resp := range out {
			if !yield(LeaderIn(resp), nil) {
				return
			}
		}
		yield(Leader{}, <-end)
	}
}
