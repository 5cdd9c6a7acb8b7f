package concurrencytest_test

import (
	"context"
	"crypto/rand"
	"errors"
	"math"
	"os"
	"os/exec"
	"runtime/metrics"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/concurrencytest"
	"example.com/etcd/concurrency/internal/etcdtest/testsize"
)

// What the examples don't show: which of the faults cost a session of 10 s, and with which cause it ends.
func TestRun_ParallelFaults(t *testing.T) {
	for _, tc := range []struct {
		name  string
		fault func(*concurrencytest.Server, *concurrencytest.Network, *concurrency.Session)
		cause error // nil: the session lives
	}{
		{"lost connections", func(_ *concurrencytest.Server, n *concurrencytest.Network, _ *concurrency.Session) {
			n.Disconnect()
		}, nil},
		{"short restart", func(s *concurrencytest.Server, _ *concurrencytest.Network, _ *concurrency.Session) {
			s.Restart(2 * time.Second)
		}, nil},
		{"long restart", func(s *concurrencytest.Server, _ *concurrencytest.Network, _ *concurrency.Session) {
			s.Restart(time.Minute)
		}, concurrency.ErrDeadline},
		{"expired lease", func(s *concurrencytest.Server, _ *concurrencytest.Network, session *concurrency.Session) {
			operator, _ := s.Client()
			if _, err := operator.Revoke(context.Background(), session.Lease()); err != nil {
				panic(err)
			}
		}, concurrency.ErrLeaseGone},
	} {
		t.Run(tc.name, func(t *testing.T) {
			t.Parallel()
			concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
				client, network := etcd.Client()
				session, err := concurrency.NewSession(client, concurrency.WithTTL(10))
				if err != nil {
					t.Fatal(err)
				}
				defer session.Close()
				tc.fault(etcd, network, session)
				time.Sleep(time.Minute)
				if cause := context.Cause(session.Ctx()); !errors.Is(cause, tc.cause) {
					t.Errorf("the session ended with %v", cause)
				}
				if _, err := client.Put(t.Context(), "key", ""); err != nil {
					t.Errorf("the client does not work after the fault: %v", err)
				}
			})
		})
	}
}

func TestRun_LeavesTheProcessAlone(t *testing.T) {
	gcSettings := func() [2]uint64 {
		samples := []metrics.Sample{{Name: "/gc/gogc:percent"}, {Name: "/gc/gomemlimit:bytes"}}
		metrics.Read(samples)
		return [2]uint64{samples[0].Value.Uint64(), samples[1].Value.Uint64()}
	}
	before := gcSettings()
	var ids []string
	for range 3 {
		concurrencytest.Run(t, func(t *testing.T, _ *concurrencytest.Server) {
			require.Equal(t, before, gcSettings())
			id := rand.Text()
			require.NotContains(t, ids, id)
			ids = append(ids, id)
		})
	}
}

func TestRun_KeepsDataInTheTemporaryFolder(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("TMPDIR", dir)
	t.Setenv("TMP", dir) // for Windows
	entries := func(t *testing.T) []os.DirEntry {
		list, err := os.ReadDir(dir)
		require.NoError(t, err)
		return list
	}
	concurrencytest.Run(t, func(t *testing.T, _ *concurrencytest.Server) { require.Len(t, entries(t), 1) })
	require.Empty(t, entries(t))
}

func TestRun_CleanupCanUseTheServer(t *testing.T) {
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		client, _ := etcd.Client()
		session, err := concurrency.NewSession(client)
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, session.Close()) })
	})
}

func TestServer_WriteWaitsForRestart(t *testing.T) {
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		client, _ := etcd.Client()
		written := make(chan error, 1)
		time.AfterFunc(time.Second, func() {
			_, err := client.Put(t.Context(), "key", "value")
			written <- err
		})
		etcd.Restart(time.Minute)
		require.NoError(t, <-written)
	})
}

// A child shares the file locks of the server from its fork to its exec.
func TestServer_RestartsBesideCommands(t *testing.T) {
	testsize.Large(t)
	var others sync.WaitGroup
	defer others.Wait()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	for range 4 {
		others.Go(func() {
			for ctx.Err() == nil {
				assert.NoError(t, exec.Command("true").Run())
			}
		})
	}

	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		client, _ := etcd.Client()
		for range 150 {
			etcd.Restart(time.Second)
		}
		_, err := client.Put(t.Context(), "key", "value")
		require.NoError(t, err)
	})
}

func TestClient_HasNoEndpointOnTheNetwork(t *testing.T) {
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		client, _ := etcd.Client()
		require.Len(t, client.Endpoints(), 1)
		socket, isSocket := strings.CutPrefix(client.Endpoints()[0], "unix://")
		require.True(t, isSocket)
		require.NoFileExists(t, socket)

		members, err := client.MemberList(t.Context())
		require.NoError(t, err)
		require.Equal(t, client.Endpoints(), members.Members[0].ClientURLs)
		require.Equal(t, client.Endpoints(), members.Members[0].PeerURLs)
		require.NoError(t, client.Sync(t.Context()))
		require.Equal(t, members.Members[0].ClientURLs, client.Endpoints())
	})
}

func TestNetwork_LongestDurationEndsASession(t *testing.T) {
	for _, cutOff := range []func(*concurrencytest.Network, time.Duration){
		(*concurrencytest.Network).Stall, (*concurrencytest.Network).SetLatency,
	} {
		concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
			client, network := etcd.Client()
			session, err := concurrency.NewSession(client, concurrency.WithTTL(10))
			require.NoError(t, err)

			cutOff(network, math.MaxInt64)
			<-session.Done()
			require.ErrorIs(t, context.Cause(session.Ctx()), concurrency.ErrDeadline)
		})
	}
}
