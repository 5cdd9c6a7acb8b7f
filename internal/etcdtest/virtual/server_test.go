package virtual_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

func TestLeasesAreGrantedAsAskedFor(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t := b.T()
		client, _ := b.Client("a")
		ctx := context.Background()
		for ttl := int64(1); ttl <= 4; ttl++ {
			resp, err := client.Grant(ctx, ttl)
			require.NoError(t, err)
			require.Equal(t, ttl, resp.TTL)
			key := fmt.Sprint("k", ttl)
			_, err = client.Put(ctx, key, "", clientv3.WithLease(resp.ID))
			require.NoError(t, err)
			begin := time.Now()
			for range client.Watch(ctx, key, clientv3.WithFilterPut()) {
				break
			}
			life := time.Since(begin)
			require.Greater(t, life, time.Duration(ttl)*time.Second-10*time.Millisecond)
			require.Less(t, life, time.Duration(ttl+1)*time.Second, "found within etcd's half second")
		}
	})
}

// A stopped server answers nobody; a started one has what it had, and watches go on.
func TestServerStopsAndStarts(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t := b.T()
		client, _ := b.Client("a")
		ctx, cancel := context.WithCancel(context.Background())
		defer cancel()
		lease, err := client.Grant(ctx, 60)
		require.NoError(t, err)
		_, err = client.Put(ctx, "k", "before", clientv3.WithLease(lease.ID))
		require.NoError(t, err)
		watch := client.Watch(ctx, "k", clientv3.WithCreatedNotify())
		require.True(t, (<-watch).Created)
		for range 3 {
			b.Server().Stop()
			b.Server().Stop()
			require.False(t, b.Server().Running())
			require.Nil(t, b.Server().Etcd())
			bounded, cancel := context.WithTimeout(ctx, 3*time.Second)
			_, err = client.Get(bounded, "k")
			cancel()
			require.ErrorIs(t, err, context.DeadlineExceeded)
			begin := b.Now()
			require.NoError(t, b.Server().Start())
			require.Equal(t, 2*time.Second, b.Now()-begin, "each start takes the same time")
			require.NoError(t, b.Server().Start())
		}
		resp, err := client.Get(ctx, "k")
		require.NoError(t, err)
		require.Equal(t, "before", string(resp.Kvs[0].Value))
		require.Equal(t, int64(lease.ID), resp.Kvs[0].Lease)
		_, err = client.Put(ctx, "k", "after")
		require.NoError(t, err)
		// client/v3 resumes such a watch at the revision at which it began: what was put
		// there may come once more.
		wait, cancel := context.WithTimeout(ctx, time.Minute)
		defer cancel()
		for last := ""; last != "after"; {
			select {
			case resp := <-watch:
				last = string(resp.Events[len(resp.Events)-1].Kv.Value)
			case <-wait.Done():
				require.Equal(t, "after", last)
			}
		}
	})
}

// A call that the server carries out when it stops ends, and so does the stop.
func TestStopBreaksWhatIsUnderWay(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t := b.T()
		client, n := b.Client("a")
		ctx := context.Background()
		lease, err := client.Grant(ctx, 10)
		require.NoError(t, err)
		alive, err := client.KeepAlive(ctx, lease.ID)
		require.NoError(t, err)
		require.NotNil(t, <-alive)
		n.SetRoundTrip(virtual.RoundTrip{Min: time.Second, Max: time.Second})
		done := make(chan error)
		go func() {
			_, err := client.Put(ctx, "k", "v")
			done <- err
		}()
		b.Sleep(600 * time.Millisecond) // the answer is under way
		b.Server().Stop()
		require.NoError(t, <-done, "it had been sent")
		go func() {
			_, err := etcdserverpb.NewKVClient(n).Put(ctx, &etcdserverpb.PutRequest{}) // without WaitForReady
			done <- err
		}()
		require.Equal(t, codes.Unavailable, status.Code(<-done))
		_, ok := <-alive
		require.False(t, ok, "upstream's KeepAlive gives up when no answer comes")
	})
}

// What is open when the function returns, Run ends.
func TestRunEndsWhatIsOpen(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		ctx := context.Background()
		for _, name := range []string{"a", "b"} {
			client, n := b.Client(name)
			n.Set("request-late", 1)
			go client.Put(ctx, "k", "")
			client.Watch(ctx, "k")
			client.KeepAlive(ctx, 4711)
		}
	})
}

func TestServer_Capacity(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t := b.T()
		client, _ := b.Client("a")
		b.Server().SetCapacity(10)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		for i := range 100 {
			go client.Put(ctx, fmt.Sprint("k", i), "")
		}
		b.Sleep(2050 * time.Millisecond)
		require.Equal(t, 80, b.Server().Backlog())

		b.Server().SetCapacity(100)
		b.Sleep(time.Second)
		require.Zero(t, b.Server().Backlog())
		resp, err := client.Get(t.Context(), "k", clientv3.WithPrefix())
		require.NoError(t, err)
		require.Len(t, resp.Kvs, 100, "abandoned requests are applied, too")
	})
}
