package lease

import (
	"context"
	"errors"
	"slices"
	"sync"

	v3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/retry"
)

const (
	// minChunk is how many leases are worth a goroutine. Those of most queues are thus read by the caller's.
	minChunk = 16
	// maxChunks bounds the requests in flight. At 30 ms from etcd, it is enough for 1,000 leases a second.
	maxChunks = 32
)

var errGoexit = errors.New("concurrency: the client has called runtime.Goexit")

// Describe calls report with the time to live of each lease, and stops at the first error. etcd describes only one lease
// in a round trip, so many are read and reported concurrently.
func Describe(ctx context.Context, conn *retry.Client, ids []v3.LeaseID, report func(v3.LeaseID, *v3.LeaseTimeToLiveResponse)) error {
	read := func(ctx context.Context, chunk []v3.LeaseID) error {
		for _, id := range chunk {
			resp, err := conn.TimeToLive(ctx, id)
			if err != nil {
				return err
			}
			report(id, resp)
		}
		return nil
	}

	if len(ids) <= minChunk {
		return read(ctx, ids)
	}
	return inParallel(ctx, ids, read)
}

// inParallel divides the leases among concurrent calls of read. The first error cancels the other calls, and is returned
// when they have ended.
func inParallel(ctx context.Context, ids []v3.LeaseID, read func(context.Context, []v3.LeaseID) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)

	var calls sync.WaitGroup
	panics := make(chan any, maxChunks)
	size := (len(ids) + maxChunks - 1) / maxChunks
	for chunk := range slices.Chunk(ids, max(size, minChunk)) {
		calls.Go(func() {
			err := errGoexit // unless read returns; a test double may call t.Fatal
			defer func() {
				if value := recover(); value != nil {
					panics <- value
				}
				if err != nil {
					cancel(err)
				}
			}()
			err = read(ctx, chunk)
		})
	}
	calls.Wait()

	if len(panics) > 0 {
		panic(<-panics) // the program can recover from a panic of its interceptor only on its own goroutine
	}
	return context.Cause(ctx)
}
