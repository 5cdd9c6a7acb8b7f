// Package barrier is the engine of Barrier and DoubleBarrier, which package concurrency documents.
//
// Every wait is a transaction that only reads, and blocks until one of its keys changes. A simple
// barrier is one key. The keys of a double barrier are explained at [round]. It keeps these invariants:
//
//   - A round begins only when all tickets of the previous round are gone.
//   - Nobody gets into a round that has begun.
package barrier

import (
	"context"

	v3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/lease"
	"example.com/etcd/concurrency/internal/txn"
)

// Wait returns nil when the key of a simple barrier does not exist.
func Wait(ctx context.Context, client *v3.Client, key string) error {
	untilOpen := func(stm *txn.Attempt) error {
		if _, closed := stm.Lookup(key); closed {
			stm.Retry()
		}
		return nil
	}
	_, err := txn.Run(client, untilOpen, readOptions(ctx, client, lease.MaxFailoverTimeout))
	return err
}
