//go:build check

package main

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
)

// A pausedTransfer is a transfer whose holder is suspended and loses its locks, while a successor makes a deposit.
type pausedTransfer struct {
	pausedAt    state
	contested   int   // the successor's account: 0 for the source, 1 for the target
	successorAt state // when the paused holder continues

	// By the time that a lease expires, PostgreSQL has ended the transaction. After a revocation, the successor meets one
	// that is still open, and the holder continues without having heard of its loss.
	revoked bool
}

func pausedTransfers() (all []pausedTransfer) {
	for _, pausedAt := range []state{aboutToWrite, betweenWrites, aboutToCommit} {
		for contested := range 2 {
			all = append(all,
				pausedTransfer{pausedAt, contested, aboutToWrite, false},
				pausedTransfer{pausedAt, contested, aboutToWrite, true},
				pausedTransfer{pausedAt, contested, aboutToRead, true},
			)
		}
	}
	return all
}

func TestTransfer_PausedHolder(t *testing.T) {
	db, url := startBank(t)
	etcd := etcdtest.New(t)
	client := etcd.Client(t)

	for i, c := range pausedTransfers() {
		t.Run(fmt.Sprintf("%+v", c), func(t *testing.T) {
			t.Parallel()
			accounts := []string{fmt.Sprint("source-", i), fmt.Sprint("target-", i)}
			openAccounts(t, db, 100, accounts...)
			proxy, err := fault.NewProxy(etcd.Endpoint(0))
			require.NoError(t, err)
			defer proxy.Close()

			paused := startHolder(t, proxy.Endpoint(), url, accounts...)
			paused.runUntil(t, c.pausedAt)
			require.Equal(t, c.pausedAt, paused.state)
			require.NoError(t, etcdtest.Suspend(paused.process))

			queue := concurrency.Name("locks", "accounts", accounts[c.contested]) + "/"
			if c.revoked {
				proxy.Stall()
				_, err := client.Revoke(t.Context(), clientv3.LeaseID(etcdtest.Keys(t, client, queue)[0].Lease))
				require.NoError(t, err)
			}
			etcdtest.WaitKeys(t, client, queue, 0)

			// The successor's read fails if the paused holder keeps the row locked for as long as work may take.
			impatient := fmt.Sprintf("%s&lock_timeout=%d", url, maxWork.Milliseconds())
			successor := startHolder(t, etcd.Endpoint(0), impatient, accounts[c.contested])
			successor.runUntil(t, c.successorAt)
			require.Equal(t, c.successorAt, successor.state)

			require.NoError(t, etcdtest.Resume(paused.process))
			paused.runUntil(t, accepted)
			successor.runUntil(t, accepted)
			t.Log("the transfer:", paused.state)

			want := []int{100, 100}
			want[c.contested] += depositAmount
			if paused.state == accepted {
				want[0] -= transferAmount
				want[1] += transferAmount
			}
			require.Equal(t, accepted, successor.state)
			require.Equal(t, want, balances(t, db, accounts...))
		})
	}
}
