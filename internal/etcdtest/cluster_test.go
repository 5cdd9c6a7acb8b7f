package etcdtest_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"

	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/testsize"
)

// binary says whether the tests run against an etcd binary.
var binary = os.Getenv("ETCD_BINARY") != ""

func put(t *testing.T, client *clientv3.Client, key string) int64 {
	t.Helper()
	resp, err := client.Put(t.Context(), key, "v")
	require.NoError(t, err)
	return resp.Header.Revision
}

// stuck writes where nothing can be written.
func stuck(t *testing.T, client *clientv3.Client, key, why string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	_, err := client.Put(ctx, key, "")
	require.Error(t, err, why)
}

func TestLeasesAreGrantedAsAsked(t *testing.T) {
	for _, members := range []int{1, 3} {
		client := etcdtest.New(t, etcdtest.Members(members)).Client(t)
		for _, ttl := range []int64{1, 2, 7} {
			lease, err := client.Grant(t.Context(), ttl)
			require.NoError(t, err)
			require.Equal(t, ttl, lease.TTL, "%d members", members)
		}
	}
}

func TestRestartKeepsTheData(t *testing.T) {
	c := etcdtest.New(t)
	client, endpoint := c.Client(t), c.Endpoint(0)
	put(t, client, "k")
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	watch := client.Watch(ctx, "watched", clientv3.WithCreatedNotify())
	<-watch
	begin := time.Now()
	c.Stop(0)
	t.Logf("stopped, beside an open watch, in %v", time.Since(begin))
	c.Stop(0)
	require.Zero(t, c.CommittedIndex(), "nobody answers")
	require.NoError(t, c.Restart(0))
	require.Equal(t, endpoint, c.Endpoint(0))
	require.Len(t, etcdtest.Keys(t, client, "k"), 1)
	rev := put(t, client, "watched")
	resp := <-watch
	require.Equal(t, rev, resp.Events[0].Kv.ModRevision, "the watch went on")
}

// A member that starts without a majority can't be ready, and isn't waited for.
func TestRestartWithoutMajority(t *testing.T) {
	testsize.Large(t)
	c := etcdtest.New(t, etcdtest.Members(3))
	for i := range 3 {
		c.Stop(i)
	}
	require.NoError(t, c.Restart(0))
	require.NoError(t, c.Restart(1))
	put(t, c.MemberClient(t, 0), "k")
}

func TestMoveLeader(t *testing.T) {
	c := etcdtest.New(t, etcdtest.Members(3))
	for i := range 3 {
		require.NoError(t, c.MoveLeader(i))
		require.Equal(t, i, c.Leader())
	}
	require.NoError(t, c.MoveLeader(2), "to where it is")
}

// The followers of a leader that they don't hear elect another; it hears that one, and follows.
func TestMutedLeaderFollows(t *testing.T) {
	c := etcdtest.New(t, etcdtest.Members(3), etcdtest.PeerProxies())
	if !c.Embedded() {
		require.Error(t, c.Mute(0))
		return
	}
	leader := c.Leader()
	require.NoError(t, c.Mute(leader))
	etcdtest.Eventually(t, func() bool { return c.Leader() != leader }, "another leads")
	client := c.MemberClient(t, leader)
	etcdtest.Eventually(t, func() bool {
		here, err := client.Status(t.Context(), c.Endpoint(leader))
		return err == nil && here.Leader != here.Header.MemberId && here.Leader != 0
	}, "it hears of that")
	stuck(t, client, "k", "nobody hears what it proposes")
	require.NoError(t, c.Rejoin(leader))
	put(t, client, "k")
}

func TestTLS(t *testing.T) {
	cert, key, err := etcdtest.SelfSigned("etcd")
	require.NoError(t, err)
	file, ca := filepath.Join(t.TempDir(), "etcd.pem"), filepath.Join(t.TempDir(), "ca.pem")
	require.NoError(t, os.WriteFile(ca, cert, 0o600))
	require.NoError(t, os.WriteFile(file, append(cert, key...), 0o600))
	c := etcdtest.New(t, etcdtest.TLS(file, ca))
	dial := func(info transport.TLSInfo) *clientv3.Client {
		config := etcdtest.ClientConfig(c.TLSEndpoints()...)
		config.TLS, err = info.ClientConfig()
		require.NoError(t, err)
		client, err := clientv3.New(config)
		require.NoError(t, err)
		t.Cleanup(func() { client.Close() })
		return client
	}

	put(t, dial(transport.TLSInfo{TrustedCAFile: ca, CertFile: file, KeyFile: file}), "k")
	stuck(t, dial(transport.TLSInfo{TrustedCAFile: ca}), "k", "the client has no certificate")
}

func TestFsync(t *testing.T) {
	for _, on := range []bool{false, true} {
		opts := []etcdtest.Option{etcdtest.Fsync(on)}
		if !binary {
			opts = append(opts, etcdtest.Config(func(_ int, cfg *embed.Config) {
				require.Equal(t, !on, cfg.UnsafeNoFsync)
			}))
		}
		put(t, etcdtest.New(t, opts...).Client(t), "k")
	}
}

func TestNothingIsLeft(t *testing.T) {
	t.Setenv("TMPDIR", t.TempDir())
	left := func() []string {
		names, err := filepath.Glob(filepath.Join(os.TempDir(), "*"))
		require.NoError(t, err)
		return names
	}
	c, err := etcdtest.Start()
	require.NoError(t, err)
	require.Len(t, left(), 1)
	client, err := c.NewClient()
	require.NoError(t, err)
	put(t, client, "k")
	require.NoError(t, client.Close())
	c.Close()
	c.Close()
	require.Empty(t, left(), "after Close")

	if binary {
		t.Setenv("ETCD_BINARY", "/bin/false")
		_, err = etcdtest.Start()
		require.ErrorContains(t, err, "exit status 1")
	} else {
		_, err = etcdtest.Start(etcdtest.Members(3), etcdtest.Config(func(i int, cfg *embed.Config) {
			if i == 1 {
				cfg.Name = "stranger"
			}
		}))
		require.ErrorContains(t, err, "stranger")
	}
	require.Empty(t, left(), "after a start that failed")
}

func TestBarriers(t *testing.T) {
	client := etcdtest.New(t).Client(t)
	etcdtest.WaitKeys(t, client, "q/", 0)
	etcdtest.WaitLeases(t, client, 0)
	lease, err := client.Grant(t.Context(), 60)
	require.NoError(t, err)
	waiting := etcdtest.Go(func() error {
		kvs := etcdtest.WaitKeys(t, client, "q/", 3)
		order := make([]string, len(kvs))
		for i, kv := range kvs {
			order[i] = string(kv.Key)
		}
		if !slices.Equal(order, []string{"q/c", "q/b", "q/a"}) {
			return errors.New(strings.Join(order, " "))
		}
		return nil
	})
	put(t, client, "q/c")
	put(t, client, "q/b")
	put(t, client, "other")
	etcdtest.RequireBlocked(t, waiting)
	_, err = client.Put(t.Context(), "q/a", "", clientv3.WithLease(lease.ID))
	require.NoError(t, err)
	put(t, client, "q/c") // changed, and still the oldest
	require.NoError(t, waiting.Wait(t))

	etcdtest.WaitLeases(t, client, 1)
	gone := etcdtest.Go(func() error {
		etcdtest.WaitKeys(t, client, "q/a", 0)
		etcdtest.WaitLeases(t, client, 0)
		return nil
	})
	etcdtest.RequireBlocked(t, gone)
	_, err = client.Revoke(t.Context(), lease.ID)
	require.NoError(t, err)
	require.NoError(t, gone.Wait(t))
	require.Len(t, etcdtest.Keys(t, client, "q/"), 2)
}

func TestCall(t *testing.T) {
	release := make(chan struct{})
	want := errors.New("own")
	c := etcdtest.Go(func() error {
		<-release
		return want
	})
	require.True(t, c.Running())
	require.NoError(t, c.Err())
	close(release)
	<-c.Done()
	require.False(t, c.Running())
	require.Equal(t, want, c.Err())
	require.Equal(t, want, c.Wait(t))
	require.NoError(t, etcdtest.Go(func() error { return nil }).Wait(t))
}
