//go:build check

package main

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/examples/internal/edited"
	"example.com/etcd/concurrency/internal/etcdtest"
)

// A holder is suspended until its lease has expired, and continues at each point of its successor's work.
func TestBank_PausedHolder(t *testing.T) {
	db, url := startBank(t)
	etcd := etcdtest.New(t)
	client := etcd.Client(t)

	for _, c := range []struct {
		name        string
		pausedAt    state
		successorAt state   // when the paused holder continues
		outcomes    []state // of the paused holder; after a late read, it may notice first that its context has ended
	}{
		{"reads before", aboutToRead, aboutToRead, []state{failed}},
		{"reads between", aboutToRead, aboutToWrite, []state{fenced, failed}},
		{"reads after", aboutToRead, accepted, []state{fenced, failed}},
		{"writes before", aboutToWrite, aboutToRead, []state{accepted}},
		{"writes between", aboutToWrite, aboutToWrite, []state{fenced}},
		{"writes after", aboutToWrite, accepted, []state{fenced}},
	} {
		for row, earlierDeposits := range map[string]int{"new row": 0, "existing row": 1} {
			t.Run(c.name+"/"+row, func(t *testing.T) {
				t.Parallel()
				account := t.Name()
				var holders []*holder
				start := func(until state) *holder {
					h := startHolder(t, etcd.Endpoint(0), url, account)
					h.runUntil(t, until)
					require.Equal(t, until, h.state)
					holders = append(holders, h)
					return h
				}
				for range earlierDeposits {
					start(accepted)
				}

				paused := start(c.pausedAt)
				require.NoError(t, etcdtest.Suspend(paused.process))
				etcdtest.WaitKeys(t, client, concurrency.Name("locks", "accounts", account)+"/", 0)

				successor := start(c.successorAt)
				require.NoError(t, etcdtest.Resume(paused.process))
				paused.runUntil(t, accepted)
				successor.runUntil(t, accepted)

				var deposited int
				for _, h := range holders {
					if h.state == accepted {
						deposited += depositAmount
					}
				}
				balance := balances(t, db, account)[0]
				require.Equal(t, deposited, balance, wrongBalance(deposited, balance))
				require.Equal(t, accepted, successor.state)
				require.Contains(t, c.outcomes, paused.state)
			})
		}
	}
}

func wrongBalance(deposited, balance int) string {
	return fmt.Sprintf("deposits of %d were accepted, and the balance is %d", deposited, balance)
}

// The same test has to fail if only the write carries the token.
func TestUnfencedReadLosesADeposit(t *testing.T) {
	out, err := edited.Test(t, "TestBank_PausedHolder/writes_between", "accounts.go", map[string]string{
		// The driver refuses an argument that the statement doesn't mention.
		readBalance: `SELECT coalesce(max(balance), 0) FROM accounts WHERE id = $1 AND $2::bigint IS NOT NULL`,
		writeBalance: `INSERT INTO accounts (id, token, balance) VALUES ($1, $2, $3)
			ON CONFLICT (id) DO UPDATE SET token = $2, balance = $3 WHERE accounts.token <= $2`,
	})
	require.Error(t, err)
	require.Contains(t, out, wrongBalance(20, 10))
	require.Contains(t, out, wrongBalance(30, 20))
}
