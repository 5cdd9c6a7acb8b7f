package api_test

import (
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/etcdtest/clientkind"
	"example.com/etcd/concurrency/internal/rawclient"
)

// Otherwise both runs of the suite could pass with the same kind of client.
func TestClientKind_FixturesGiveTheSelectedOne(t *testing.T) {
	withFaults, _ := intercepted(t, server(t).Endpoints()...)
	requireSelectedKind(t, client(t), withFaults)

	runService(t, func(t *testing.T, s *service) {
		connected, err := clientv3.New(connectionTo(s.Bubble, nil))
		require.NoError(t, err)
		defer connected.Close()
		withFaults, _, _ := interceptedIn(s.Bubble, "faults")
		requireSelectedKind(t, s.client, connected, withFaults, s.process("process").client)
	})
}

func requireSelectedKind(t *testing.T, clients ...*clientv3.Client) {
	t.Helper()
	for i, c := range clients {
		require.Equal(t, !clientkind.Intercepted(), rawclient.New(c).Unseen(), "whether the calls of client %d share", i)
	}
}
