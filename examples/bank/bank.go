package main

import (
	"context"
	"database/sql"
	"errors"
	"time"

	"example.com/etcd/concurrency"
)

const (
	maxWait = 2 * time.Second // for each lock
	maxWork = 6 * time.Second // so that a hung request gives its locks back
)

type bank struct {
	db            *sql.DB
	locks         *concurrency.Locks
	checkForFraud func(context.Context) error // slow work, such as a request to another service
}

// withAccount calls work under the lock of an account. It returns the result of work even if the lock was lost,
// because the database has decided whether the writes count.
func (b bank) withAccount(ctx context.Context, id string, work func(context.Context, account) error) error {
	var result error
	err := b.locks.Do(ctx, concurrency.Name("locks", "accounts", id), func(ctx context.Context, held *concurrency.Held) error {
		result = work(ctx, account{id, held.Token()})
		return result
	}, concurrency.MaxWait(maxWait))

	if errors.Is(err, concurrency.ErrNotAcquired) {
		return err
	}
	return result
}

func (b bank) deposit(ctx context.Context, id string, amount int64) error {
	return b.withAccount(ctx, id, func(ctx context.Context, a account) error {
		ctx, cancel := context.WithTimeout(ctx, maxWork)
		defer cancel()

		balance, err := a.read(ctx, b.db)
		if err != nil {
			return err
		}
		if err := b.checkForFraud(ctx); err != nil {
			return err
		}
		return a.write(ctx, b.db, balance+amount)
	})
}
