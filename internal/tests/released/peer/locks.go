package main

import (
	"context"
	"errors"

	"example.com/etcd/concurrency"
)

func init() {
	kinds["Locks"] = withLocks()
	kinds["Locks, shared"] = withLocks(concurrency.Shared())
	kinds["Locks, permit"] = withLocks(concurrency.Permits(2))
}

func withLocks(opts ...concurrency.LockOption) func(*concurrency.Session, string) handle {
	return func(s *concurrency.Session, name string) handle {
		locks := concurrency.NewLocks(s.Client())
		var held *concurrency.Held
		return handle{
			acquire: func(ctx context.Context) (err error) {
				if held, err = locks.Acquire(ctx, name, opts...); err != nil {
					return errors.Join(err, locks.Close(context.Background()))
				}
				return nil
			},
			release: func(ctx context.Context) error { return errors.Join(held.Release(ctx), locks.Close(ctx)) },
		}
	}
}
