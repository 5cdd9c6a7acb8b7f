package failover_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
)

// requireSentOnce makes the client move while write is in flight, and checks that write waits for the old member.
func requireSentOnce(t *testing.T, c *cluster, client *clientv3.Client, kind string, write func(freeze func()) error) {
	bad, frozenNow := c.inUse(client), make(chan struct{})
	call := etcdtest.Go(func() error {
		return write(func() {
			etcdtest.Settle()
			c.forget()
			bad.set(frozen)
			close(frozenNow)
		})
	})
	<-frozenNow
	time.Sleep(moveTime)
	require.Equal(t, 1, bad.count(kind))
	require.Equal(t, 1, c.count(kind), "the write was sent again")
	require.NotSame(t, bad, c.inUse(client))
	time.Sleep(2 * time.Second)
	require.True(t, call.Running(), "the write was broken off: %v", call.Err())
	bad.set(nil)
	require.NoError(t, call.Wait(t))
}

func TestWritesAreNeitherBrokenOffNorSentTwice(t *testing.T) {
	type write func(ctx context.Context, client *clientv3.Client, freeze func()) error
	txn := func(op clientv3.Op) write {
		return func(ctx context.Context, client *clientv3.Client, freeze func()) error {
			freeze()
			_, err := client.Txn(ctx).If(clientv3.Compare(clientv3.Version("none"), ">", 0)).Else(op).Commit()
			return err
		}
	}
	do := func(op clientv3.Op) write {
		return func(ctx context.Context, client *clientv3.Client, freeze func()) error {
			freeze()
			_, err := client.Do(ctx, op)
			return err
		}
	}
	var commit write = func(ctx context.Context, client *clientv3.Client, freeze func()) error {
		_, err := concurrency.NewSTM(client, func(s concurrency.STM) error {
			s.Put("key", s.Get("key")+"+")
			freeze()
			return nil
		}, concurrency.WithAbortContext(ctx))
		return err
	}
	underLock := func(w write) write {
		return func(ctx context.Context, client *clientv3.Client, freeze func()) error {
			locks := concurrency.NewLocks(client, concurrency.WithTTL(600))
			defer locks.Close(ctx)
			return locks.Do(ctx, "lock", func(ctx context.Context, _ *concurrency.Held) error {
				time.Sleep(time.Second) // until the key is watched
				return w(ctx, client, freeze)
			})
		}
	}
	var proclaim write = func(ctx context.Context, client *clientv3.Client, freeze func()) error {
		session, err := concurrency.NewSession(client, concurrency.WithTTL(600))
		if err != nil {
			return err
		}
		defer session.Close()
		election := concurrency.NewElection(session, "election")
		if err := election.Campaign(ctx, "old"); err != nil {
			return err
		}
		freeze()
		return election.Proclaim(ctx, "new")
	}
	opPut := clientv3.OpPut("key", "value")
	for name, test := range map[string]struct {
		kind  string
		write write
	}{
		"Put":             {"Put", do(opPut)},
		"Delete":          {"DeleteRange", do(clientv3.OpDelete("key"))},
		"Txn":             {"Txn", txn(opPut)},
		"NestedTxn":       {"Txn", txn(clientv3.OpTxn(nil, []clientv3.Op{clientv3.OpGet("key"), clientv3.OpDelete("key")}, nil))},
		"Commit":          {"Txn", commit},
		"TxnUnderLock":    {"Txn", underLock(txn(opPut))},
		"CommitUnderLock": {"Txn", underLock(commit)},
		"Proclaim":        {"Txn", proclaim},
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, c *cluster) {
				client := c.client()
				requireSentOnce(t, c, client, test.kind, func(freeze func()) error { return test.write(t.Context(), client, freeze) })
			})
		})
	}
}

// auditedKV writes a key of its own before each transaction, with the context that it is given.
type auditedKV struct {
	clientv3.KV
	audit func(context.Context)
}

func (kv auditedKV) Txn(ctx context.Context) clientv3.Txn {
	kv.audit(ctx)
	return kv.KV.Txn(ctx)
}

func TestWriteOfAWrapperIsNotTakenForARequestOfTheLibrary(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		client := c.client()
		var audit func(context.Context)
		client.KV = auditedKV{client.KV, func(ctx context.Context) {
			if f := audit; f != nil {
				audit = nil
				f(ctx)
			}
		}}
		session, err := concurrency.NewSession(client, concurrency.WithTTL(600))
		require.NoError(t, err)
		defer session.Close()
		requireSentOnce(t, c, client, "Put", func(freeze func()) (err error) {
			audit = func(ctx context.Context) {
				freeze()
				err = put(client)(ctx)
			}
			locked := concurrency.NewMutex(session, "lock").Lock(t.Context())
			return errors.Join(err, locked)
		})
	})
}
