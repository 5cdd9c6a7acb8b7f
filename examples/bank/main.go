// Command bank keeps balances in PostgreSQL, and loses no money if a replica is paused while it holds a lock:
//
//	DATABASE_URL=postgres://localhost/bank go run ./bank
//	curl -i -d amount=10 localhost:8080/accounts/ann/deposits
//	curl -i -d amount=3 -d to=bob localhost:8080/accounts/ann/transfers
//
// A real bank would also store an ID with each payment, so that a caller could retry one whose outcome is unknown.
package main

import (
	"context"
	"database/sql"
	"errors"
	"os"
	"time"

	_ "github.com/jackc/pgx/v5/stdlib"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/examples/internal/service"
)

func main() { service.Main(run, "locks/accounts/") }

func run(ctx context.Context, env service.Env) error {
	url := os.Getenv("DATABASE_URL")
	if url == "" {
		return errors.New("DATABASE_URL is not set")
	}
	db, err := sql.Open("pgx", url)
	if err != nil {
		return err
	}
	defer db.Close()
	db.SetMaxOpenConns(10) // by default, PostgreSQL accepts 100 connections from all replicas together
	db.SetMaxIdleConns(10)

	// Replicas that create the table at the same moment would fail, in spite of IF NOT EXISTS.
	if _, err := db.ExecContext(ctx, "SELECT pg_advisory_xact_lock(1); "+createTable); err != nil {
		return err
	}

	locks := concurrency.NewLocks(env.Client, env.Options...)
	defer service.Close(locks)
	return service.Serve(ctx, env.Listener, bank{db, locks, checkForFraud}.handler(), locks.Health)
}

// checkForFraud stands for slow work. Without such work, a transaction of the database could make each payment, and
// would need no lock.
func checkForFraud(ctx context.Context) error { return service.Sleep(ctx, 100*time.Millisecond) }
