package main

import (
	"context"
	"database/sql"
	"errors"
)

const (
	createTable = `CREATE TABLE IF NOT EXISTS accounts
		(id text PRIMARY KEY, token bigint NOT NULL, balance bigint NOT NULL DEFAULT 0)`

	// The read stores the token, in a new row if there is none. From then on, former holders match no row.
	readBalance = `INSERT INTO accounts (id, token) VALUES ($1, $2)
		ON CONFLICT (id) DO UPDATE SET token = $2 WHERE accounts.token <= $2
		RETURNING balance`

	writeBalance = `UPDATE accounts SET balance = $3 WHERE id = $1 AND token = $2`
)

var errFenced = errors.New("a later holder has the account")

func updateBalance(ctx context.Context, db *sql.DB, account string, token int64, change func(int64) (int64, error)) error {
	var balance int64
	err := db.QueryRowContext(ctx, readBalance, account, token).Scan(&balance)
	if errors.Is(err, sql.ErrNoRows) {
		return errFenced
	}
	if err != nil {
		return err
	}

	balance, err = change(balance) // may be slow
	if err != nil {
		return err
	}

	result, err := db.ExecContext(ctx, writeBalance, account, token, balance)
	if err != nil {
		return err // the write may have been applied
	}
	rows, err := result.RowsAffected()
	if err == nil && rows == 0 {
		return errFenced
	}
	return err
}
