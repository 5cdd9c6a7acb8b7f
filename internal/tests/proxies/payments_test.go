//go:build check

package proxies

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
)

const (
	batchSize = 4 * members // so that a proxy that balances requests sends several to each member

	// paymentTimeout outlasts the time that HAProxy takes to give up a frozen member, when it may cause a repetition.
	paymentTimeout = 25 * time.Second
)

// A payment is a transaction that reads and writes a key of its own, whose version thus says how often it was applied.
type payment struct {
	key    string
	call   *etcdtest.Call
	member uint64 // that answered the commit, once call has returned nil
}

// A batch is a set of concurrent payments.
type batch struct {
	name     string // the prefix of their keys
	payments []*payment
}

// pay starts a batch. Each payment calls beforeCommit once, between its first read and its first commit.
func pay(t *testing.T, client *clientv3.Client, name string, beforeCommit func()) batch {
	b := batch{name: name}
	for i := range batchSize {
		p := &payment{key: fmt.Sprint(name, "/", i)}
		once := sync.OnceFunc(beforeCommit)
		p.call = etcdtest.Go(func() error {
			ctx, cancel := context.WithTimeout(t.Context(), paymentTimeout)
			defer cancel()
			resp, err := concurrency.NewSTM(client, func(stm concurrency.STM) error {
				stm.Put(p.key, stm.Get(p.key)+"paid")
				once()
				return nil
			}, concurrency.WithAbortContext(ctx))
			if err == nil {
				p.member = resp.Header.MemberId
			}
			return err
		})
		b.payments = append(b.payments, p)
	}
	return b
}

// running reports whether any payment has yet to return.
func (b batch) running() bool {
	return slices.ContainsFunc(b.payments, func(p *payment) bool { return p.call.Running() })
}

// wait returns the errors of the payments when all have ended.
func (b batch) wait(t *testing.T) error {
	t.Helper()
	var errs []error
	for _, p := range b.payments {
		errs = append(errs, p.call.Wait(t))
	}
	return errors.Join(errs...)
}

// audit compares what each payment has returned with how often it was applied.
func (b batch) audit(t *testing.T, client *clientv3.Client) {
	t.Helper()
	applied := make(map[string]int64)
	for _, kv := range etcdtest.Keys(t, client, b.name+"/") {
		applied[string(kv.Key)] = kv.Version
	}

	var committed, unknown, failed int
	for _, p := range b.payments {
		n, err := applied[p.key], p.call.Wait(t)
		var least, most int64
		switch {
		case err == nil:
			committed++
			least, most = 1, 1
		case errors.Is(err, concurrency.ErrCommitUnknown):
			unknown++
			most = 1
		default:
			failed++
		}
		if n < least || n > most {
			t.Errorf("%s was applied %d times, and returned %v", p.key, n, err)
		}
	}
	t.Logf("%s: %d committed, %d unknown, %d failed; %d applied", b.name, committed, unknown, failed, len(applied))
}
