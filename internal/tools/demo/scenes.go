package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log"
	"math/rand/v2"
	"strconv"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
)

type demo struct {
	*log.Logger
	client *clientv3.Client
	prefix string
	trace  *concurrency.Trace // nil without -v
}

// sellTickets protects a read-modify-write cycle with a lock.
func (d demo) sellTickets(ctx context.Context) error {
	const replicas, requests = 3, 50
	d.Printf("\nLocks: %d replicas each sell %d tickets at once. A lock keeps them from selling a seat twice.", replicas, requests)
	name := concurrency.Name(d.prefix, "locks", "concert")
	var lastSeat atomic.Int64 // stands in for a row in a database
	err := parallel(replicas, func(replica int) error {
		locks := concurrency.NewLocks(d.client, concurrency.WithTTL(10), concurrency.WithTrace(d.trace))
		defer locks.Close(context.WithoutCancel(ctx))
		return parallel(requests, func(int) error {
			return locks.Do(ctx, name, func(_ context.Context, held *concurrency.Held) error {
				seat := lastSeat.Load() + 1
				time.Sleep(time.Millisecond) // without the lock, others would pick the same seat now
				lastSeat.Store(seat)
				if seat%25 == 0 {
					d.Printf("  replica %d sells seat %d (fencing token %d)", replica, seat, held.Token())
				}
				return nil
			})
		})
	})
	if err != nil {
		return err
	}
	if lastSeat.Load() != replicas*requests {
		return fmt.Errorf("%d tickets were sold for only %d seats", replicas*requests, lastSeat.Load())
	}
	d.Printf("  Sold %d tickets for %d different seats.", replicas*requests, lastSeat.Load())
	return nil
}

// electLeaders takes the lease away from one leader after another.
func (d demo) electLeaders(ctx context.Context) error {
	const replicas, failovers = 3, 3
	d.Printf("\nElection: %d replicas elect a leader. When its lease is revoked, the next one takes over.", replicas)
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	var terms atomic.Int64
	err := parallel(replicas, func(replica int) error {
		self := fmt.Sprint("replica ", replica)
		work := func(ctx context.Context, leader *concurrency.Election) error {
			if err := ctx.Err(); err != nil {
				return err // it was elected just as the last leader stopped all replicas
			}

			d.Printf("  %s leads (fencing token %d)", self, leader.Rev())
			if terms.Add(1) > failovers {
				stop()
				return nil
			}
			time.Sleep(100 * time.Millisecond)
			d.Printf("  %s loses its lease, stops working and campaigns again", self)
			if _, err := d.client.Revoke(ctx, leader.Session().Lease()); err != nil {
				return err
			}
			<-ctx.Done() // a real leader works until then
			return ctx.Err()
		}
		return concurrency.RunLeader(ctx, d.client, concurrency.Name(d.prefix, "leader"), self, work,
			concurrency.WithTTL(10), concurrency.WithTrace(d.trace))
	})
	if terms.Load() <= failovers {
		return err
	}
	d.Printf("  The service survived %d failovers.", terms.Load()-1)
	return nil
}

const accounts, openingBalance = 5, 100

var errInsufficientFunds = errors.New("insufficient funds")

// transferMoney updates pairs of keys atomically, without a lock.
func (d demo) transferMoney(ctx context.Context) error {
	const transfers = 100
	d.Printf("\nTransactions: %d concurrent transfers between %d accounts with $%d each.", transfers, accounts, openingBalance)
	opts := []concurrency.STMOption{concurrency.WithAbortContext(ctx), concurrency.WithSTMTrace(d.trace)}
	var declined atomic.Int64
	err := parallel(transfers, func(int) error {
		shuffled := rand.Perm(accounts)
		from, to, amount := d.account(shuffled[0]), d.account(shuffled[1]), 1+rand.IntN(80)
		_, err := concurrency.NewSTM(d.client, func(stm concurrency.STM) error {
			if balance(stm, from) < amount {
				return errInsufficientFunds
			}
			stm.Put(from, strconv.Itoa(balance(stm, from)-amount))
			stm.Put(to, strconv.Itoa(balance(stm, to)+amount))
			return nil
		}, opts...)
		if errors.Is(err, errInsufficientFunds) {
			declined.Add(1)
			return nil
		}
		return err
	})
	if err != nil {
		return err
	}
	d.Printf("  %d went through, and %d were declined for insufficient funds", transfers-declined.Load(), declined.Load())

	var balances [accounts]int
	_, err = concurrency.NewSTM(d.client, func(stm concurrency.STM) error {
		for i := range balances {
			balances[i] = balance(stm, d.account(i))
		}
		return nil
	}, opts...)
	if err != nil {
		return err
	}
	total := 0
	for i, dollars := range balances {
		d.Printf("  account %d has $%d", i+1, dollars)
		total += dollars
	}
	if total != accounts*openingBalance {
		return fmt.Errorf("the total has changed to $%d", total)
	}
	d.Printf("  The total is still $%d.", total)
	return nil
}

func (d demo) account(i int) string { return concurrency.Name(d.prefix, "accounts", strconv.Itoa(i)) }

func balance(stm concurrency.STM, account string) int {
	dollars, err := strconv.Atoi(stm.Get(account))
	if err != nil { // the account has not been used yet
		return openingBalance
	}
	return dollars
}

// parallel calls f(1) to f(n) concurrently, waits for all of them, and returns the first error.
func parallel(n int, f func(int) error) error {
	results := make(chan error)
	for i := range n {
		go func() { results <- f(i + 1) }()
	}
	var first error
	for range n {
		first = cmp.Or(first, <-results)
	}
	return first
}
