// Command bank keeps balances in PostgreSQL, and loses no deposit if a replica is paused while it holds a lock:
//
//	DATABASE_URL=postgres://localhost/bank go run ./bank
//	curl -i -d amount=10 localhost:8080/accounts/ann/deposits
//
// A real bank would also store an ID with each deposit, so that a caller could retry one whose outcome is unknown.
package main

import (
	"context"
	"database/sql"
	"errors"
	"log/slog"
	"net/http"
	"os"
	"regexp"
	"strconv"
	"time"

	_ "github.com/jackc/pgx/v5/stdlib"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/examples/internal/service"
)

func main() { service.Main(run) }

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
	return service.Serve(ctx, env.Listener, bank{db, locks}.handler(), locks.Health)
}

type bank struct {
	db    *sql.DB
	locks *concurrency.Locks
}

func (b bank) handler() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("POST /accounts/{account}/deposits", b.postDeposit)
	return mux
}

var validAccount = regexp.MustCompile(`^[\w-]{1,64}$`)

func (b bank) postDeposit(w http.ResponseWriter, r *http.Request) {
	account := r.PathValue("account")
	if !validAccount.MatchString(account) {
		http.Error(w, "an account's name has up to 64 of the characters A-Z, a-z, 0-9, _ and -", http.StatusBadRequest)
		return
	}
	amount, err := strconv.ParseInt(r.FormValue("amount"), 10, 64)
	if err != nil || amount < 1 || amount > 1_000_000 {
		http.Error(w, "the amount has to be a whole number from 1 to 1000000", http.StatusBadRequest)
		return
	}

	switch err := b.deposit(r.Context(), account, amount); {
	case err == nil:
		w.WriteHeader(http.StatusNoContent)
	case errors.Is(err, concurrency.ErrNotAcquired), errors.Is(err, errFenced):
		slog.WarnContext(r.Context(), "a deposit was refused", "account", account, "err", err)
		http.Error(w, "nothing was deposited; try again", http.StatusServiceUnavailable)
	default:
		slog.ErrorContext(r.Context(), "a deposit failed", "account", account, "err", err)
		http.Error(w, "the deposit may or may not have been made", http.StatusInternalServerError)
	}
}

func (b bank) deposit(ctx context.Context, account string, amount int64) error {
	var written bool
	err := b.locks.Do(ctx, concurrency.Name("locks", "accounts", account), func(ctx context.Context, held *concurrency.Held) error {
		ctx, cancel := context.WithTimeout(ctx, 6*time.Second) // so that a hung request gives the lock back
		defer cancel()
		err := updateBalance(ctx, b.db, account, held.Token(), func(balance int64) (int64, error) {
			return balance + amount, checkForFraud(ctx)
		})
		written = err == nil
		return err
	}, concurrency.MaxWait(3*time.Second))

	if written {
		return nil // even if the lock was lost, because the next holder reads the new balance
	}
	return err
}

// checkForFraud stands for slow work, such as a request to another service. Without such work, a single UPDATE could
// make the deposit, and would need no lock.
func checkForFraud(ctx context.Context) error { return service.Sleep(ctx, 100*time.Millisecond) }
