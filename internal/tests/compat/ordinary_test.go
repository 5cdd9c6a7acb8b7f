package compat

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/clientkind"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
	"example.com/etcd/concurrency/internal/rawclient"
	"example.com/etcd/concurrency/internal/tests/library"
)

// eachPass runs a test on each path that has a connection, with ordinary and with wrapped clients.
func eachPass(t *testing.T, on server, test func(e *env)) {
	p := part{on: on, run: func(e *env) error { test(e); return nil }}
	for _, path := range remotePaths {
		for _, wrapped := range []bool{false, true} {
			v := variant{path: path, form: lock, wrapped: wrapped}
			t.Run(v.String(), func(t *testing.T) { require.NoError(t, p.once(t, library.Here, v, row{})) })
		}
	}
}

// A party's client is to the library what a program's is, unless the variant says that it is wrapped.
func TestParty_IsOrdinary(t *testing.T) {
	for name, on := range map[string]server{"any": anyServer, "real": realServer, "auth": authServer} {
		if !on.available() {
			continue
		}
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			eachPass(t, on, func(e *env) {
				for _, o := range []partyOptions{{}, {proxy: true}} {
					c := e.party(o).client
					if e.wrapped {
						require.EqualError(e, ordinary(c), "KV is replaced\nLease is replaced\nWatcher is replaced")
					} else {
						require.NoError(e, ordinary(c))
					}
					require.Equal(e, !e.wrapped && !clientkind.Intercepted(), rawclient.New(c).Unseen())
				}
			})
		})
	}
}

// Mutexes share requests only on a client that has neither a wrapper nor an interceptor of the program.
func TestParty_SharesRequestsUnlessWrapped(t *testing.T) {
	eachPass(t, virtualServer, func(e *env) {
		const locks = 64
		p := e.party(partyOptions{})
		p.faults.DelayAnswers(fault.Txn, beat) // so that the calls overlap
		var calls []*etcdtest.Call
		for i := range locks {
			calls = append(calls, etcdtest.Go(func() error { return p.session.NewMutex(fmt.Sprint(e.name, i)).Lock(e.Context()) }))
		}
		for _, call := range calls {
			require.NoError(e, call.Wait(e))
		}
		require.Equal(e, !e.wrapped && !clientkind.Intercepted(), p.faults.Count(fault.Txn) < locks, "%v", p.faults)
	})
}
