package api_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

func TestInspect(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	name := prefix(t)
	looking, calls := interceptedClient(t)
	inspect := func(opts ...concurrency.InspectOption) concurrency.Line {
		t.Helper()
		line, err := concurrency.Inspect(ctx, looking, name, opts...)
		require.NoError(t, err)
		return line
	}

	line := inspect()
	require.Equal(t, name, line.Name)
	require.Empty(t, line.Participants)
	require.Equal(t, 1, calls.KV(), calls)

	c := client(t)
	holder := session(t, c, concurrency.WithTTL(50), concurrency.WithIdentity("host-1"))
	m := concurrency.NewMutex(holder, name)
	require.NoError(t, m.Lock(ctx))
	waiter := session(t, c)
	campaign := etcdtest.Go(func() error {
		return concurrency.NewElection(waiter, name).Campaign(ctx, "host-2")
	})
	etcdtest.WaitKeys(t, c, name, 2)
	foreign := name + "/config"
	put, err := c.Put(ctx, foreign, "data", clientv3.WithLease(waiter.Lease()))
	require.NoError(t, err)

	calls.Reset()
	line = inspect()
	require.Equal(t, 1, calls.KV(), calls)
	require.Zero(t, calls.Count(fault.TimeToLive))
	require.GreaterOrEqual(t, line.Revision, put.Header.Revision)
	require.Len(t, line.Participants, 3)
	require.Equal(t, concurrency.Participant{
		Key: m.Key(), Rev: m.Rev(), Kind: concurrency.KindExclusive, Value: "host-1", Lease: holder.Lease(), Owns: true,
	}, line.Participants[0])
	second := line.Participants[1]
	require.Equal(t, concurrency.Participant{
		Key: fmt.Sprintf("%s/%x", name, waiter.Lease()), Rev: second.Rev, Kind: concurrency.KindExclusive,
		Value: "host-2", Lease: waiter.Lease(), Ahead: 1,
	}, second)
	require.Equal(t, concurrency.Participant{
		Key: foreign, Rev: put.Header.Revision, Kind: concurrency.KindForeign, Value: "data", Lease: waiter.Lease(), Ahead: 2,
	}, line.Participants[2])

	calls.Reset()
	line = inspect(concurrency.WithLeases())
	require.Equal(t, 1, calls.KV(), calls)
	require.Equal(t, 2, calls.Count(fault.TimeToLive), "one for each lease: %v", calls)
	for i, ttl := range []time.Duration{50 * time.Second, 60 * time.Second, 60 * time.Second} {
		require.Equal(t, ttl, line.Participants[i].TTL)
		require.Positive(t, line.Participants[i].Left)
		require.LessOrEqual(t, line.Participants[i].Left, ttl)
	}

	require.NoError(t, m.Unlock(ctx))
	require.NoError(t, campaign.Wait(t))
	require.Equal(t, second.Rev, inspect().Participants[0].Rev)
	require.True(t, inspect().Participants[0].Owns)
}

func TestInspect_Kinds(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	c := client(t)
	type seen struct {
		kind  concurrency.ParticipantKind
		ahead int
		owns  bool
	}
	inspect := func(name string) (all []seen) {
		line, err := concurrency.Inspect(ctx, c, name)
		require.NoError(t, err)
		for _, p := range line.Participants {
			all = append(all, seen{p.Kind, p.Ahead, p.Owns})
		}
		return all
	}
	s1, s2, s3 := session(t, c), session(t, c), session(t, c)

	name := prefix(t)
	reader1, reader2, reader3 := concurrency.NewRWMutex(s1, name), concurrency.NewRWMutex(s1, name), concurrency.NewRWMutex(s3, name)
	writer := concurrency.NewRWMutex(s2, name)
	require.NoError(t, reader1.RLock(ctx))
	require.NoError(t, reader2.RLock(ctx))
	writing := etcdtest.Go(func() error { return writer.Lock(ctx) })
	etcdtest.WaitKeys(t, c, name, 3)
	reading := etcdtest.Go(func() error { return reader3.RLock(ctx) })
	etcdtest.WaitKeys(t, c, name, 4)
	require.Equal(t, []seen{
		{concurrency.KindReader, 0, true},
		{concurrency.KindReader, 0, true},
		{concurrency.KindExclusive, 2, false},
		{concurrency.KindReader, 1, false},
	}, inspect(name))
	require.NoError(t, reader1.RUnlock(ctx))
	require.NoError(t, reader2.RUnlock(ctx))
	require.NoError(t, writing.Wait(t))
	require.Equal(t, []seen{{concurrency.KindExclusive, 0, true}, {concurrency.KindReader, 1, false}}, inspect(name))
	require.NoError(t, writer.Unlock(ctx))
	require.NoError(t, reading.Wait(t))
	require.Equal(t, []seen{{concurrency.KindReader, 0, true}}, inspect(name))
	require.NoError(t, reader3.RUnlock(ctx))

	name = prefix(t)
	permit1, permit2 := concurrency.NewSemaphore(s1, name, 2), concurrency.NewSemaphore(s2, name, 2)
	require.NoError(t, permit1.Acquire(ctx))
	require.NoError(t, permit2.Acquire(ctx))
	require.Equal(t, []seen{{concurrency.KindPermit, 0, true}, {concurrency.KindPermit, 1, false}}, inspect(name))
	require.NoError(t, permit1.Release(ctx))
	require.NoError(t, permit2.Release(ctx))

	name = prefix(t)
	both := concurrency.NewMultiMutex(s1, name, name+"/within")
	require.NoError(t, both.Lock(ctx))
	require.ElementsMatch(t, []seen{{concurrency.KindExclusive, 0, true}, {concurrency.KindForeign, 0, false}}, inspect(name))
	require.Equal(t, []seen{{concurrency.KindExclusive, 0, true}}, inspect(name+"/within"))
	require.NoError(t, both.Unlock(ctx))
}

// stored is a store with these keys.
type stored struct {
	clientv3.KV
	kvs []*mvccpb.KeyValue
}

func (s stored) Get(context.Context, string, ...clientv3.OpOption) (*clientv3.GetResponse, error) {
	return &clientv3.GetResponse{Header: &pb.ResponseHeader{Revision: 100}, Kvs: s.kvs}, nil
}

// participants returns what Inspect makes of the keys below "lock/".
func participants(tb testing.TB, kvs ...*mvccpb.KeyValue) []concurrency.Participant {
	tb.Helper()
	c := clientv3.NewCtxClient(tb.Context())
	c.KV = stored{kvs: kvs}
	line, err := concurrency.Inspect(tb.Context(), c, "lock")
	require.NoError(tb, err)
	return line.Participants
}

// The kind of a key follows from its name and its lease.
func TestInspect_KindOfAKey(t *testing.T) {
	for _, c := range []struct {
		name  string
		lease clientv3.LeaseID
		kind  concurrency.ParticipantKind
	}{
		{"1f", 0x1f, concurrency.KindExclusive},
		{"7fffffffffffffff", 0x7fffffffffffffff, concurrency.KindExclusive},
		{"1f/0", 0x1f, concurrency.KindExclusive}, // one of several locks that are taken together
		{"1f/9a3c", 0x1f, concurrency.KindExclusive},
		{"~p/1f/0", 0x1f, concurrency.KindPermit},
		{"~p/1f/9a3c", 0x1f, concurrency.KindPermit},
		{"~r/1f/0", 0x1f, concurrency.KindReader},
		{"~r/1f/9a3c", 0x1f, concurrency.KindReader},

		{"1f", 0, concurrency.KindForeign}, // overwritten without its lease
		{"~p/1f/0", 0, concurrency.KindForeign},
		{"~r/1f/0", 0, concurrency.KindForeign},
		{"0", 0, concurrency.KindForeign},
		{"~r/0/0", 0, concurrency.KindForeign},
		{"1f", 0x2f, concurrency.KindForeign},
		{"~p/1f/0", 0x2f, concurrency.KindForeign},
		{"~r/1f/0", 0x2f, concurrency.KindForeign},
		{"1F", 0x1f, concurrency.KindForeign},
		{"01f", 0x1f, concurrency.KindForeign},
		{"", 0x1f, concurrency.KindForeign},
		{"config", 0x1f, concurrency.KindForeign},
		{"b/1f", 0x1f, concurrency.KindForeign}, // of the lock a/b, in the queue of a
		{"b/~r/1f/0", 0x1f, concurrency.KindForeign},
		{"1f/", 0x1f, concurrency.KindForeign},
		{"1f/0/0", 0x1f, concurrency.KindForeign},
		{"1f/0", 0x2f, concurrency.KindForeign},
		{"1f/0", 0, concurrency.KindForeign},
		{"1fa", 0x1f, concurrency.KindForeign},
		{"~r/1f", 0x1f, concurrency.KindForeign}, // of the lock a/~r
		{"~r/1f/", 0x1f, concurrency.KindForeign},
		{"~r/1f/0/0", 0x1f, concurrency.KindForeign},
		{"~p/1fa/0", 0x1f, concurrency.KindForeign},
		{"~w/1f/0", 0x1f, concurrency.KindForeign},
	} {
		got := participants(t, &mvccpb.KeyValue{Key: []byte("lock/" + c.name), Lease: int64(c.lease)})
		require.Equal(t, c.kind, got[0].Kind, "%q on lease %x", c.name, c.lease)
	}
}

// Keys that were put in one transaction have no order. Later keys wait for all of them.
func TestInspect_KeysOfOneTransaction(t *testing.T) {
	kvs := []*mvccpb.KeyValue{
		{Key: []byte("lock/1f/7"), CreateRevision: 5, Lease: 0x1f},
		{Key: []byte("lock/b/1f/7"), CreateRevision: 5, Lease: 0x1f},
		{Key: []byte("lock/2f"), CreateRevision: 6, Lease: 0x2f},
		{Key: []byte("lock/~r/2f/7"), CreateRevision: 7, Lease: 0x2f},
	}
	for _, swapped := range []bool{false, true} {
		if swapped {
			kvs[0], kvs[1] = kvs[1], kvs[0]
		}
		ahead, owners := map[string]int{}, []string(nil)
		for _, p := range participants(t, kvs...) {
			ahead[p.Key] = p.Ahead
			if p.Owns {
				owners = append(owners, p.Key)
			}
		}
		require.Equal(t, map[string]int{"lock/1f/7": 0, "lock/b/1f/7": 0, "lock/2f": 2, "lock/~r/2f/7": 3}, ahead)
		require.Equal(t, []string{"lock/1f/7"}, owners)
	}
}

func TestInspect_AheadAndOwns(t *testing.T) {
	const writer, reader, reader2, permit, permit2 = "1f", "~r/1f/0", "~r/2f/7", "~p/1f/0", "~p/2f/7"
	leases := map[string]int64{writer: 0x1f, "2f": 0x2f, reader: 0x1f, reader2: 0x2f, permit: 0x1f, permit2: 0x2f}
	type seen struct {
		kind  concurrency.ParticipantKind
		ahead int
		owns  bool
	}
	for _, c := range []struct {
		what string
		keys []string
		seen []seen
	}{
		{"no keys", nil, []seen{}},
		{"locks", []string{writer, "2f"}, []seen{{concurrency.KindExclusive, 0, true}, {concurrency.KindExclusive, 1, false}}},
		{
			"readers before a writer own, one behind the writer waits for the writer alone",
			[]string{reader, reader2, writer, "~r/1f/1"},
			[]seen{{concurrency.KindReader, 0, true}, {concurrency.KindReader, 0, true}, {concurrency.KindExclusive, 2, false}, {concurrency.KindForeign, 3, false}},
		},
		{
			"a reader behind a writer",
			[]string{reader, "2f", reader2},
			[]seen{{concurrency.KindReader, 0, true}, {concurrency.KindExclusive, 1, false}, {concurrency.KindReader, 1, false}},
		},
		{
			"only the first permit is known to own",
			[]string{permit, permit2},
			[]seen{{concurrency.KindPermit, 0, true}, {concurrency.KindPermit, 1, false}},
		},
		{
			"a reader waits for permits, and a permit counts readers",
			[]string{permit, reader, permit2},
			[]seen{{concurrency.KindPermit, 0, true}, {concurrency.KindReader, 1, false}, {concurrency.KindPermit, 2, false}},
		},
		{
			"all wait for a foreign key, which owns nothing",
			[]string{"config", writer, reader},
			[]seen{{concurrency.KindForeign, 0, false}, {concurrency.KindExclusive, 1, false}, {concurrency.KindReader, 2, false}},
		},
		{
			"a foreign key counts for readers, whatever its name",
			[]string{"zone", "~q", reader, writer},
			[]seen{{concurrency.KindForeign, 0, false}, {concurrency.KindForeign, 1, false}, {concurrency.KindReader, 2, false}, {concurrency.KindExclusive, 3, false}},
		},
		{
			"a foreign key among those of readers does not count for readers",
			[]string{"~r/notes", reader, writer},
			[]seen{{concurrency.KindForeign, 0, false}, {concurrency.KindReader, 0, true}, {concurrency.KindExclusive, 2, false}},
		},
	} {
		var kvs []*mvccpb.KeyValue
		for i, key := range c.keys {
			kvs = append(kvs, &mvccpb.KeyValue{Key: []byte("lock/" + key), CreateRevision: int64(i + 2), Lease: leases[key]})
		}
		got := []seen{}
		for _, p := range participants(t, kvs...) {
			got = append(got, seen{p.Kind, p.Ahead, p.Owns})
		}
		require.Equal(t, c.seen, got, c.what)
	}
}

// One key has no lease, and the lease of the other ends before Inspect asks for it.
func TestInspect_MissingLeases(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	name := prefix(t)
	c := client(t)
	looking, calls := interceptedClient(t)

	_, err := c.Put(ctx, name+"/1f", "")
	require.NoError(t, err)
	lease, err := c.Grant(ctx, 60)
	require.NoError(t, err)
	_, err = c.Put(ctx, fmt.Sprintf("%s/%x", name, lease.ID), "", clientv3.WithLease(lease.ID))
	require.NoError(t, err)
	calls.Before(fault.TimeToLive, 1, func() {
		_, err := c.Revoke(ctx, lease.ID)
		require.NoError(t, err)
	})

	line, err := concurrency.Inspect(ctx, looking, name, concurrency.WithLeases())
	require.NoError(t, err)
	require.Equal(t, 1, calls.Count(fault.TimeToLive), "a key without a lease has none to ask for: %v", calls)
	require.Len(t, line.Participants, 2)
	require.Equal(t, concurrency.KindForeign, line.Participants[0].Kind)
	require.Equal(t, concurrency.KindExclusive, line.Participants[1].Kind)
	for _, p := range line.Participants {
		require.Zero(t, p.TTL)
		require.Zero(t, p.Left)
	}
}

func TestInspect_Errors(t *testing.T) {
	t.Parallel()
	name := prefix(t)
	c, calls := interceptedClient(t)
	inspect := func(ctx context.Context) error {
		line, err := concurrency.Inspect(ctx, c, name, concurrency.WithLeases())
		require.Zero(t, line)
		return err
	}
	holder := session(t, client(t))
	require.NoError(t, concurrency.NewMutex(holder, name).Lock(t.Context()))

	t.Run("of the caller", func(t *testing.T) {
		require.PanicsWithValue(t, "concurrency: Inspect: nil client", func() {
			concurrency.Inspect(t.Context(), nil, name)
		})
		var none context.Context
		require.PanicsWithValue(t, "concurrency: nil context", func() { concurrency.Inspect(none, c, name) })
		require.PanicsWithValue(t, "concurrency: Inspect: nil option", func() {
			concurrency.Inspect(t.Context(), c, name, nil)
		})
	})
	t.Run("of etcd, as they are", func(t *testing.T) {
		calls.Refuse(fault.Get, 1, codes.PermissionDenied, rpctypes.ErrorDesc(rpctypes.ErrPermissionDenied))
		require.Equal(t, rpctypes.ErrPermissionDenied, inspect(t.Context()))
		calls.Refuse(fault.TimeToLive, 1, codes.PermissionDenied, rpctypes.ErrorDesc(rpctypes.ErrPermissionDenied))
		require.Equal(t, rpctypes.ErrPermissionDenied, inspect(t.Context()))
	})
	t.Run("of the context", func(t *testing.T) {
		for _, kind := range []fault.Kind{fault.Get, fault.TimeToLive} {
			calls.Reset()
			gate := calls.Hold(kind, 1)
			ctx, cancel := context.WithCancel(t.Context())
			call := etcdtest.Go(func() error { return inspect(ctx) })
			requireClosed(t, gate.Reached(), "the call is sent")
			cancel()
			require.Equal(t, context.Canceled, call.Wait(t))
			gate.Open()
		}
		ctx, cancel := context.WithDeadline(t.Context(), time.Now())
		defer cancel()
		require.Equal(t, context.DeadlineExceeded, inspect(ctx))
	})
	t.Run("of the client", func(t *testing.T) {
		calls.Reset()
		gate := calls.Hold(fault.TimeToLive, 1)
		call := etcdtest.Go(func() error { return inspect(context.Background()) })
		requireClosed(t, gate.Reached(), "the call is sent")
		require.NoError(t, c.Close())
		require.Equal(t, context.Canceled, call.Wait(t))
		require.Equal(t, context.Canceled, inspect(context.Background()))
	})
}

func TestInspectPrefix_PagesHaveOneRevision(t *testing.T) {
	reads := 0
	count := func(e virtual.Event) {
		if e.Kind == virtual.Range && e.What == virtual.Sent {
			reads++
		}
	}
	virtual.Run(t, virtual.Options{Trace: count}, func(b *virtual.Bubble) {
		t := b.T()
		ctx := t.Context()
		admin, _ := b.Client("admin")
		lease, err := admin.Grant(ctx, 60)
		require.NoError(t, err)
		for i := range 1200 { // three keys for each lock, so that pages end within queues
			_, err := admin.Put(ctx, fmt.Sprintf("l/%03d/%x/%x", i/3, lease.ID, 3-i%3), "", clientv3.WithLease(lease.ID))
			require.NoError(t, err)
		}
		client, network := b.Client("reader")
		network.SetRoundTrip(virtual.RoundTrip{Min: time.Second, Max: time.Second})
		time.AfterFunc(time.Second, func() { admin.Revoke(ctx, lease.ID) })

		lines, err := concurrency.InspectPrefix(ctx, client, "l/")
		require.NoError(t, err)
		require.Len(t, lines, 400)
		for i, line := range lines {
			require.Len(t, line.Participants, 3)
			require.Equal(t, fmt.Sprintf("l/%03d/%x/3", i, lease.ID), line.Participants[0].Key)
		}
	})
	require.Equal(t, 3, reads)
}

func TestInspectPrefix_AgreesWithInspect(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t := b.T()
		ctx := t.Context()
		client, _ := b.Client("a")
		lease, err := client.Grant(ctx, 60)
		require.NoError(t, err)
		for _, key := range []string{"a/b/%x", "a/~r/%x/1", "a/%x", "a-1/~p/%x/1", "\xff/%x/1", "/%x", "data/%xx"} {
			_, err := client.Put(ctx, fmt.Sprintf(key, lease.ID), "host", clientv3.WithLease(lease.ID))
			require.NoError(t, err)
		}
		for prefix, names := range map[string][]string{
			"":      {"", "a", "a-1", "a/b", "\xff"},
			"a":     {"a", "a-1", "a/b"},
			"a/":    {"a", "a/b"},
			"a/~r/": nil,
			"\xff":  {"\xff"},
		} {
			var want []concurrency.Line
			for _, name := range names {
				line, err := concurrency.Inspect(ctx, client, name, concurrency.WithLeases())
				require.NoError(t, err)
				want = append(want, line)
			}
			got, err := concurrency.InspectPrefix(ctx, client, prefix, concurrency.WithLeases())
			require.NoError(t, err)
			require.Equal(t, want, got, "prefix %q", prefix)
		}
	})
}

func TestInspectPrefix_ReturnsARefusal(t *testing.T) {
	t.Parallel()
	lines, err := concurrency.InspectPrefix(t.Context(), restrictedClient(t, authServer(t), "locks/"), "")
	require.Equal(t, rpctypes.ErrPermissionDenied, err)
	require.Nil(t, lines)
}
