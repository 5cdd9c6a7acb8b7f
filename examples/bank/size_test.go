//go:build check

package main

import (
	"context"
	"errors"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/examples/internal/service"
	"example.com/etcd/concurrency/internal/etcdtest"
)

// Two replicas get all deposits at once. The fraud check takes real time, so they go to many accounts.
func TestBank_AThousandDeposits(t *testing.T) {
	const accounts, depositsEach = 100, 10
	db, _ := startBank(t)
	db.SetMaxOpenConns(10)
	db.SetMaxIdleConns(10)

	etcd := etcdtest.New(t)
	var replicas [2]bank
	for i := range replicas {
		replicas[i] = bank{db, concurrency.NewLocks(etcd.Client(t)), checkForFraud}
		defer service.Close(replicas[i].locks)
	}

	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	var deposits errgroup.Group
	for account := range accounts {
		for i := range depositsEach {
			deposits.Go(func() error {
				for {
					// The amounts differ, so that a doubled deposit doesn't make up for a lost one.
					err := replicas[i%2].deposit(ctx, strconv.Itoa(account), 1<<i)
					if !errors.Is(err, concurrency.ErrNotAcquired) || ctx.Err() != nil {
						return err
					}
				}
			})
		}
	}
	require.NoError(t, deposits.Wait())

	for account := range accounts {
		balance := balances(t, db, strconv.Itoa(account))[0]
		require.Equal(t, 1<<depositsEach-1, balance, "account %d", account)
	}
}
