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

// An account is a row, together with the token of its lock.
type account struct {
	id    string
	token int64
}

func (a account) read(ctx context.Context, db *sql.DB) (balance int64, err error) {
	err = db.QueryRowContext(ctx, readBalance, a.id, a.token).Scan(&balance)
	if errors.Is(err, sql.ErrNoRows) {
		return 0, errFenced
	}
	return balance, err
}

// An executor is a *sql.DB or a *sql.Tx.
type executor interface {
	ExecContext(ctx context.Context, query string, args ...any) (sql.Result, error)
}

func (a account) write(ctx context.Context, db executor, balance int64) error {
	result, err := db.ExecContext(ctx, writeBalance, a.id, a.token, balance)
	if err != nil {
		return err // the write may have been applied
	}

	rows, err := result.RowsAffected()
	if err == nil && rows == 0 {
		return errFenced
	}
	return err
}
