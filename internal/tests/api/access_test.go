package api_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/namespace"
	"google.golang.org/grpc/codes"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

func TestCheckAccess_ChangesNothing(t *testing.T) {
	t.Parallel()
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, c, _ := remote(b)
		before, err := c.Put(t.Context(), "data/row", "")
		require.NoError(t, err)
		inNamespace, _ := b.Client("namespace")
		inNamespace.KV = namespace.NewKV(inNamespace.KV, "app/")

		for _, c := range []*clientv3.Client{c, inNamespace} {
			require.NoError(t, concurrency.CheckAccess(t.Context(), c))
			require.NoError(t, concurrency.CheckAccess(t.Context(), c, "data/", "", "\x00", "\xff\xff"))
		}

		leases, err := c.Leases(t.Context())
		require.NoError(t, err)
		require.Empty(t, leases.Leases)
		require.Equal(t, before.Header.Revision, leases.Revision)
	})
}

func TestCheckAccess_GetsPastAFrozenMember(t *testing.T) {
	t.Parallel()
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, c, _, faults := interceptedRemote(b)
		for nth := 1; nth < 60; nth += 3 {
			defer faults.Hold(fault.Txn, nth).Open()
		}
		prefixes := slices.Repeat([]string{"locks/"}, 12)
		require.NoError(t, within(t, 3*time.Second, func() error { return concurrency.CheckAccess(t.Context(), c, prefixes...) }))
	})
}

func TestCheckAccess_ReturnsARefusalWithoutWaitingForOtherPrefixes(t *testing.T) {
	t.Parallel()
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, c, _, faults := interceptedRemote(b)
		faults.Refuse(fault.Txn, 1, codes.PermissionDenied, rpctypes.ErrorDesc(rpctypes.ErrGRPCPermissionDenied))
		defer faults.HoldAnswers(fault.Txn).Open()

		err := within(t, time.Second, func() error { return concurrency.CheckAccess(t.Context(), c, "a/", "b/") })
		require.ErrorIs(t, err, rpctypes.ErrPermissionDenied)
	})
}

func TestCheckAccess_WithoutAResponse(t *testing.T) {
	t.Parallel()
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t := b.T()
		c, lost, _ := leaderless(b, false)
		lost.Store(true)

		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		err := within(t, 11*time.Second, func() error { return concurrency.CheckAccess(ctx, c) })
		require.ErrorIs(t, err, concurrency.ErrUnavailable)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.ErrorContains(t, err, "no leader")

		require.Equal(t, context.Canceled, concurrency.CheckAccess(cancelled(), c))
		time.AfterFunc(time.Second, func() { c.Close() })
		require.Equal(t, context.Canceled, concurrency.CheckAccess(t.Context(), c))
	})
}

func TestCheckAccess_FullStore(t *testing.T) {
	t.Parallel()
	c := etcdtest.New(t).Client(t)
	setNoSpaceAlarm(t, c, pb.AlarmRequest_ACTIVATE)
	require.ErrorIs(t, concurrency.CheckAccess(t.Context(), c, "locks/"), rpctypes.ErrNoSpace)
}

func TestCheckAccess_NamesThePrefixForWhichTheRoleIsTooNarrow(t *testing.T) {
	t.Parallel()
	server := etcdtest.New(t)
	require.NoError(t, etcdtest.EnableAuth(t.Context(), server.Client(t), "secret", etcdtest.Users{"shop": {"locks/"}}))
	as := func(user string) *clientv3.Client {
		config := etcdtest.ClientConfig(server.Endpoints()...)
		config.Username, config.Password = user, "secret"
		c, _ := countingClient(t, config)
		return c
	}
	root := as("root")
	grant := func(from, end string, kind clientv3.PermissionType) {
		_, err := root.RoleGrantPermission(t.Context(), "shop", from, end, kind)
		require.NoError(t, err)
	}
	read, write := clientv3.PermissionType(clientv3.PermRead), clientv3.PermissionType(clientv3.PermWrite)
	grant("read-only/", "read-only0", read)
	grant("write-only/", "write-only0", write)
	grant("first-half/", "first-half0", read)
	grant("first-half/", "first-half/t", write)
	grant("second-half/", "second-half0", read)
	grant("second-half/b", "second-half0", write)

	shop := as("shop")
	require.NoError(t, concurrency.CheckAccess(t.Context(), shop, "locks/", "locks/orders/"))
	for _, prefix := range []string{"", "locks", "other/", "read-only/", "write-only/", "first-half/", "second-half/"} {
		err := concurrency.CheckAccess(t.Context(), shop, "locks/", prefix)
		require.ErrorIs(t, err, rpctypes.ErrPermissionDenied, prefix)
		require.ErrorContains(t, err, fmt.Sprintf("%q", prefix))
	}
}

func TestCheckAccess_NilClient(t *testing.T) {
	t.Parallel()
	requireOurPanic(t, func() { _ = concurrency.CheckAccess(t.Context(), nil) })
}
