package main

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
)

// queueOf returns the queue with these participants, the oldest first. Each is a letter for its kind and the
// number of its session, or a dash for a key that is gone. The keys of a MultiMutex end with their revision.
func queueOf(name, participants string) concurrency.Line {
	kinds := map[byte]struct {
		kind concurrency.ParticipantKind
		key  string
	}{
		'x': {concurrency.KindExclusive, "LEASE"},
		'c': {concurrency.KindExclusive, "LEASE/" + name}, // of Locks
		'm': {concurrency.KindExclusive, "LEASE/7"},
		'r': {concurrency.KindReader, "~r/LEASE/" + name},
		'p': {concurrency.KindPermit, "~p/LEASE/" + name},
		'f': {concurrency.KindForeign, "data"},
		'n': {concurrency.KindForeign, "nested/LEASE"},
	}
	queue := concurrency.Line{Name: name}
	for i, p := range strings.Fields(participants) {
		if p == "-" {
			continue
		}
		rev := int64(i + 1)
		if p[0] == 'm' {
			rev = int64(p[2] - '0')
		}
		queue.Participants = append(queue.Participants, concurrency.Participant{
			Key: name + "/" + strings.ReplaceAll(kinds[p[0]].key, "LEASE", p[1:2]), Rev: rev, Kind: kinds[p[0]].kind,
			Lease: clientv3.LeaseID(p[1] - '0'),
		})
	}
	return queue
}

// graphOf returns the graph of the queues of the names a, b and so on.
func graphOf(participants []string) graph {
	var queues []concurrency.Line
	for i, p := range participants {
		queues = append(queues, queueOf(string(rune('a'+i)), p))
	}
	return newGraph(queues)
}

func TestDeadlocks(t *testing.T) {
	for _, c := range []struct {
		what      string
		queues    []string
		deadlocks []string
	}{
		{"nobody waits", []string{"x1", "x2", ""}, nil},
		{"a queue is no deadlock", []string{"x1 x2 x3", "x1 x3"}, nil},
		{"two", []string{"x1 x2", "x2 x1"}, []string{"1 b 2 a"}},
		{"two, with others before, behind and beside", []string{"x1 x2 x3 x4", "x2 x1 x4", "x4 x5"}, []string{"1 b 2 a"}},
		{"three", []string{"x1 x2", "x2 x3", "x3 x1"}, []string{"1 c 3 b 2 a"}},
		{"two deadlocks", []string{"x1 x2", "x2 x1", "x3 x4", "x4 x3"}, []string{"1 b 2 a", "3 d 4 c"}},
		{"a reader that becomes a writer", []string{"r1 x1"}, []string{"1 a"}},
		{"two readers that become writers", []string{"r1 r2 x1 x2"}, []string{"1 a", "2 a 1 a"}},
		{"readers share", []string{"r1 r2", "x2 x1"}, nil},
		{"readers behind a writer that waits", []string{"r1 x2 r3", "x3 x1"}, []string{"1 b 3 a 2 a"}},
		{"whether a permit waits is not known", []string{"p1 p2", "x2 x1"}, nil},
		{"a holder of a permit is waited for", []string{"p1 x2", "x2 x1"}, []string{"1 b 2 a"}},
		{"a permit waits for a writer", []string{"x1 p2", "x2 x1"}, []string{"1 b 2 a"}},
		{"a reader waits for a permit", []string{"p1 r2", "x2 x1"}, []string{"1 b 2 a"}},
		{"a foreign key waits for nobody, and nobody for its lease", []string{"f1 x2", "x2 x1", "x3 f4", "x4 x3"}, nil},
		{"the key of a nested lock is waited for", []string{"n1 x2", "x2 x1"}, []string{"1 b 2 a"}},
		{"sessions that hold nothing", []string{"x3 x1 x2", "x4 x2 x1"}, nil},
		{"nested calls of Locks", []string{"c1 c2", "c2 c1"}, []string{"1 b 2 a"}},
		{"goroutines queue for one lock", []string{"c1 c2 c1"}, nil},
		{"MultiMutexes queue", []string{"m11 m22 m13", "m11 m22 m13"}, nil},
		{"MultiMutexes overlap", []string{"m11", "m11 m22", "m22 m13", "m13"}, nil},
		{"nested MultiMutexes", []string{"m11 m24", "m11 m24", "m22 m13", "m22 m13"}, []string{"1 c 2 a"}},
		{"MultiMutexes of busy sessions", []string{"m11 m24", "m11 m24", "m22 m13 m15", "m22 m13 m15"}, nil},
		{"a MultiMutex that waits is older than the holder", []string{"m13 m24", "m13 m24", "m21 m12", "m21 m12"}, nil},
		{"a MultiMutex behind a Mutex of its session", []string{"x1 m12", "m12"}, []string{"1 a"}},
		{"a MultiMutex between two Mutexes", []string{"x1 m22", "m22 - x1"}, []string{"1 b 2 a"}},
	} {
		var got []string
		for _, d := range graphOf(c.queues).deadlocks(func(*call) bool { return true }) {
			var steps []string
			for i, w := range d {
				steps = append(steps, w.Session.Lease, w.Lock)
				require.Equal(t, d[(i+1)%len(d)].Session, w.Behind)
			}
			got = append(got, strings.Join(steps, " "))
		}
		require.Equal(t, c.deadlocks, got, c.what)
	}
}

func TestDeadlocksHaveToLast(t *testing.T) {
	for what, c := range map[string]struct {
		first, second []string
		after         time.Duration
		deadlocks     int
	}{
		"unchanged":                 {[]string{"x1 x2", "x2 x1"}, []string{"x1 x2", "x2 x1"}, time.Second, 1},
		"too early":                 {[]string{"x1 x2", "x2 x1"}, []string{"x1 x2", "x2 x1"}, time.Second - 1, 0},
		"a holder has released":     {[]string{"x1 x2", "x2 x1"}, []string{"- x2", "x2 x1"}, time.Second, 0},
		"a key is used again":       {[]string{"c1 c2", "c2 c1"}, []string{"c1 - c2", "c2 c1"}, time.Second, 0},
		"a long queue moves":        {[]string{"c3 c1 c2", "c2 c1"}, []string{"- c1 c2", "c2 c1"}, time.Second, 0},
		"other waiters come and go": {[]string{"c1 c3 c2", "c2 c1"}, []string{"c1 - c2 c3", "c2 c1"}, time.Second, 1},
	} {
		var f deadlockFinder
		now := time.Now()
		found, _ := f.update(graphOf(c.first), now, now)
		require.Empty(t, found, what)
		found, _ = f.update(graphOf(c.second), now.Add(c.after), now.Add(time.Hour))
		require.Len(t, found, c.deadlocks, what)
	}
}

func TestView_QueueOfMultiMutexes(t *testing.T) {
	client := cluster(t)
	s := openSession(t, client)
	first := concurrency.NewMultiMutex(s, "a", "b")
	require.NoError(t, first.Lock(t.Context()))
	second := etcdtest.Go(func() error { return concurrency.NewMultiMutex(s, "b", "a").Lock(t.Context()) })
	etcdtest.WaitKeys(t, client, "a/", 2)
	require.NotContains(t, mustRun(t, "a", "b"), "deadlock")
	require.NoError(t, first.Unlock(t.Context()))
	require.NoError(t, second.Wait(t))
}

func TestFollow_ReaderThatWantsToWrite(t *testing.T) {
	client := cluster(t)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	s := openSession(t, client)
	require.NoError(t, concurrency.NewRWMutex(s, "a").RLock(ctx))
	writer := etcdtest.Go(func() error { return concurrency.NewRWMutex(s, "a").Lock(ctx) })
	etcdtest.WaitKeys(t, client, "a/", 2)
	out := &output{}
	following := etcdtest.Go(func() error { return run(ctx, out, []string{"-f", "-json", "-interval=50ms", "a"}) })
	etcdtest.Eventually(t, func() bool { return strings.Contains(out.String(), `"deadlocks":[[`) }, "it is reported")
	require.Contains(t, rows(out.String())[0], `"deadlocks":[]`)
	cancel()
	require.NoError(t, following.Wait(t))
	require.ErrorIs(t, writer.Wait(t), context.Canceled)
}

func TestDeadlocks_LongQueueIsSearchedOnce(t *testing.T) {
	g := graph{{}}
	for i := range 1000 {
		g = append(g, &call{lease: clientv3.LeaseID(i + 1), blockers: []blocker{{call: g[i]}}})
	}

	visitsOfHolder := 0
	require.Empty(t, g.deadlocks(func(c *call) bool {
		if c.holds() {
			visitsOfHolder++
		}
		return true
	}))
	require.Equal(t, 1, visitsOfHolder)
}
