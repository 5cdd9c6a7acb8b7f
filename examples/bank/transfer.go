package main

import (
	"context"
	"errors"
)

// An open transaction keeps its rows locked. If its holder is paused, PostgreSQL rolls it back after this time.
const limitPause = `SET LOCAL idle_in_transaction_session_timeout = '3s'`

var (
	errInvalidTransfer = errors.New("a transfer needs two different accounts and a positive amount")
	errNoFunds         = errors.New("the balance is too low")
)

func (b bank) transfer(ctx context.Context, from, to string, amount int64) error {
	if from == to || amount <= 0 {
		return errInvalidTransfer
	}

	// All transfers lock in the same order, so that opposite ones don't deadlock.
	return b.withAccount(ctx, min(from, to), func(ctx context.Context, first account) error {
		return b.withAccount(ctx, max(from, to), func(ctx context.Context, second account) error {
			if first.id == from {
				return b.move(ctx, first, second, amount)
			}
			return b.move(ctx, second, first, amount)
		})
	})
}

func (b bank) move(ctx context.Context, from, to account, amount int64) error {
	ctx, cancel := context.WithTimeout(ctx, maxWork)
	defer cancel()

	// The reads and the slow work come before the transaction, so they keep no row locked.
	fromBalance, err := from.read(ctx, b.db)
	if err != nil {
		return err
	}
	if fromBalance < amount {
		return errNoFunds
	}
	toBalance, err := to.read(ctx, b.db)
	if err != nil {
		return err
	}
	if err := b.checkForFraud(ctx); err != nil {
		return err
	}

	tx, err := b.db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer tx.Rollback() // undoes the first write if the second is refused
	if _, err := tx.ExecContext(ctx, limitPause); err != nil {
		return err
	}

	if err := from.write(ctx, tx, fromBalance-amount); err != nil {
		return err
	}
	if err := to.write(ctx, tx, toBalance+amount); err != nil {
		return err
	}
	return tx.Commit() // after an error, both writes may have been applied, or neither
}
