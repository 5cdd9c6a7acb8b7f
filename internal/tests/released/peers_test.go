//go:build check

package released

import (
	"errors"
	"io"
	"net/rpc"
	"os"
	"os/exec"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/etcdtest"
)

const (
	// short is how long a lock is requested that can't be acquired. Acquiring a free one takes much less.
	short = 100 * time.Millisecond
	// long is how long a lock is requested that will be released.
	long = 30 * time.Second
)

// peer is a running command peer.
type peer struct {
	*rpc.Client
	kinds   []string
	outside *clientv3.Client // of the test
}

// startPeer builds the command peer of the version in the folder, and runs it until the end of the test.
func startPeer(t *testing.T, dir, binary string, server *etcdtest.Cluster) *peer {
	t.Helper()
	command(t, dir, "go", "build", "-buildvcs=false", "-ldflags=-w", "-o", binary, "./"+peerDir)
	cmd := exec.Command(binary, server.Endpoints()...)
	cmd.Stderr = os.Stderr
	in, err := cmd.StdinPipe()
	require.NoError(t, err)
	out, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	p := &peer{outside: server.Client(t), Client: rpc.NewClient(struct {
		io.Reader
		io.WriteCloser
	}{out, in})}
	t.Cleanup(func() {
		require.NoError(t, errors.Join(p.Close(), cmd.Wait()))
	})
	require.NoError(t, p.Call("Peer.Kinds", struct{}{}, &p.kinds))
	return p
}

// request has the fields of the peer's Request.
type request struct {
	Kind, Name string
	Wait       time.Duration
}

func (p *peer) acquire(kind, name string) error {
	return p.Call("Peer.Acquire", request{kind, name, long}, nil)
}

// isBlocked checks that a lock can't be acquired.
func (p *peer) isBlocked(t *testing.T, kind, name string) {
	t.Helper()
	require.ErrorContains(t, p.Call("Peer.Acquire", request{kind, name, short}, nil), "deadline exceeded")
}

func (p *peer) release(name string) error { return p.Call("Peer.Release", name, nil) }

// sharing groups the kinds that can hold a lock together.
var sharing = map[string]string{
	"RWMutex, reading": "readers", "Locks, shared": "readers",
	"Semaphore": "permits", "Locks, permit": "permits",
}

// exclude reports whether a lock of one kind excludes one of the other.
func exclude(kind, other string) bool {
	return sharing[kind] == "" || sharing[kind] != sharing[other]
}

// shareLocks acquires the same locks with both versions, in turns.
func shareLocks(t *testing.T, current, released *peer) {
	for _, kind := range released.kinds {
		for _, other := range current.kinds {
			t.Run(kind+" and "+other, func(t *testing.T) {
				t.Parallel()
				name := t.Name()
				switch {
				case kind == "DoubleBarrier" && other == kind:
					enterTogether(t, name, current, released)
				case kind == "DoubleBarrier" || other == "DoubleBarrier":
				case exclude(kind, other):
					handOver(t, name, current, other, released, kind)
					handOver(t, name, released, kind, current, other)
				default:
					require.NoError(t, current.acquire(other, name))
					require.NoError(t, released.acquire(kind, name))
					require.NoError(t, errors.Join(current.release(name), released.release(name)))
				}
			})
		}
	}
}

// handOver checks that the second waits until the first has released the lock.
func handOver(t *testing.T, name string, first *peer, kind string, second *peer, other string) {
	t.Helper()
	require.NoError(t, first.acquire(kind, name))
	second.isBlocked(t, other, name)
	call := etcdtest.Go(func() error { return second.acquire(other, name) })
	etcdtest.WaitKeys(t, first.outside, name+"/", 2)
	require.NoError(t, first.release(name))
	require.NoError(t, call.Wait(t))
	require.NoError(t, second.release(name))
}

// enterTogether passes a double barrier twice.
func enterTogether(t *testing.T, name string, peers ...*peer) {
	t.Helper()
	both := func(do func(p *peer) error) {
		t.Helper()
		var calls []*etcdtest.Call
		for _, p := range peers {
			calls = append(calls, etcdtest.Go(func() error { return do(p) }))
		}
		for _, call := range calls {
			require.NoError(t, call.Wait(t))
		}
	}
	for range 2 {
		both(func(p *peer) error { return p.acquire("DoubleBarrier", name) })
		both(func(p *peer) error { return p.release(name) })
	}
}

// waitForNewKinds checks the rule by which the format can be extended: every version waits for a key of a
// kind of lock that it does not know.
func (p *peer) waitForNewKinds(t *testing.T) {
	for _, kind := range p.kinds {
		if kind == "DoubleBarrier" {
			continue
		}
		t.Run("a new kind and "+kind, func(t *testing.T) {
			t.Parallel()
			name := t.Name()
			key := name + "/~x/1234/5678"
			_, err := p.outside.Put(t.Context(), key, "")
			require.NoError(t, err)
			p.isBlocked(t, kind, name)
			call := etcdtest.Go(func() error { return p.acquire(kind, name) })
			etcdtest.WaitKeys(t, p.outside, name+"/", 2)
			_, err = p.outside.Delete(t.Context(), key)
			require.NoError(t, err)
			require.NoError(t, call.Wait(t))
			require.NoError(t, p.release(name))
		})
	}
}
