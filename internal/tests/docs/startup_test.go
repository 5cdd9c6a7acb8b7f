package docs

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/concurrencytest"
	"example.com/etcd/concurrency/internal/etcdtest"
)

// checkEtcd fails unless etcd is reachable, has space, and lets this process read and write under each prefix.
func checkEtcd(locks *concurrency.Locks, prefixes ...string) error {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	session, err := locks.Session(ctx)
	if err != nil {
		return err
	}
	for _, prefix := range prefixes {
		key := prefix + "startup-check"
		never := clientv3.Compare(clientv3.Version(key), "<", 0) // etcd checks the write, but skips it
		if _, err := session.Client().Txn(ctx).If(never).Then(clientv3.OpPut(key, "")).Commit(); err != nil {
			return fmt.Errorf("writing under %s: %w", prefix, err)
		}
	}
	return nil
}

func checkWith(client *clientv3.Client) error {
	locks := concurrency.NewLocks(client)
	defer locks.Close(context.Background())
	return checkEtcd(locks, "locks/orders/", "leaders/reporter/")
}

func TestCheckEtcd_PassesOnAllReplicasAndWritesNothing(t *testing.T) {
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		var replicas sync.WaitGroup
		for range 20 {
			client, _ := etcd.Client()
			replicas.Go(func() { assert.NoError(t, checkWith(client)) })
		}
		replicas.Wait()

		client, _ := etcd.Client()
		resp, err := client.Get(t.Context(), "any")
		require.NoError(t, err)
		require.EqualValues(t, 1, resp.Header.Revision)
	})
}

func TestCheckEtcd_FailsInTimeWithoutAServer(t *testing.T) {
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		client, network := etcd.Client()
		network.Stall(time.Hour)
		began := time.Now()
		require.ErrorIs(t, checkWith(client), concurrency.ErrUnavailable)
		require.Less(t, time.Since(began), 11*time.Second)
	})
}

func TestCheckEtcd_NamesAFullStore(t *testing.T) {
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		client, _ := etcd.Client()
		alarm := &pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, Alarm: pb.AlarmType_NOSPACE}
		_, err := pb.NewMaintenanceClient(client.ActiveConnection()).Alarm(t.Context(), alarm)
		require.NoError(t, err)
		require.ErrorIs(t, checkWith(client), rpctypes.ErrNoSpace)
	})
}

func TestCheckEtcd_NamesAWrongRole(t *testing.T) {
	server := etcdtest.New(t)
	admin := server.Client(t)
	readOnly := clientv3.PermissionType(clientv3.PermRead)
	users := etcdtest.Users{"shop": {"locks/orders/", "leaders/reporter/"}, "locker": {"locks/"}, "reader": nil}
	require.NoError(t, etcdtest.EnableAuth(t.Context(), admin, "secret", users))

	as := func(user string) *clientv3.Client {
		config := etcdtest.ClientConfig(server.Endpoints()...)
		config.Username, config.Password = user, "secret"
		client, err := clientv3.New(config)
		require.NoError(t, err)
		t.Cleanup(func() { client.Close() })
		return client
	}
	_, err := as("root").RoleGrantPermission(t.Context(), "reader", "a", "z", readOnly)
	require.NoError(t, err)

	require.NoError(t, checkWith(as("shop")))
	require.EqualError(t, checkWith(as("locker")), "writing under leaders/reporter/: etcdserver: permission denied")
	require.EqualError(t, checkWith(as("reader")), "writing under locks/orders/: etcdserver: permission denied")
	require.ErrorIs(t, checkWith(admin), rpctypes.ErrUserEmpty)
}
