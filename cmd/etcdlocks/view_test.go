package main

import (
	"context"
	"encoding/json"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/testsize"
)

func TestView_Table(t *testing.T) {
	client := cluster(t)
	ctx := t.Context()
	s, other := openSession(t, client, concurrency.WithIdentity("host-1 42")), openSession(t, client)
	m, nested := concurrency.NewMutex(s, "report"), concurrency.NewRWMutex(other, "report/daily")
	require.NoError(t, m.Lock(ctx))
	reader := concurrency.NewRWMutex(other, "report")
	reading := etcdtest.Go(func() error { return reader.RLock(ctx) })
	etcdtest.WaitKeys(t, client, "report/", 2)
	require.NoError(t, nested.RLock(ctx))
	foreign, err := client.Put(ctx, "report/notes", "two\nlines")
	require.NoError(t, err)
	rev := foreign.Header.Revision
	lease, otherLease := leaseID(s.Lease()), leaseID(other.Lease())

	out := &output{}
	require.NoError(t, run(ctx, out, []string{"report", "free"}))
	require.Regexp(t, strings.Join([]string{
		fmt.Sprintf("^report at revision %d", rev),
		"STATE KIND TOKEN LEASE LEFT VALUE",
		fmt.Sprintf(`owns exclusive %d %s \d+s of 60s host-1 42`, m.Rev(), lease),
		fmt.Sprintf(`1 ahead reader %d %s \d+s of 60s `, rev-2, otherLease),
		fmt.Sprintf(`blocks lock report/daily %d %s \d+s of 60s `, rev-1, otherLease),
		fmt.Sprintf(`blocks foreign %d none until deleted "/notes = two\\nlines"`, rev),
		"report/daily is below report/, so nobody gets report while report/daily is held. Avoid nested names.",
		"",
		fmt.Sprintf("free at revision %d is free$", rev),
	}, "\n"), strings.Join(rows(out.String()), "\n"))
	require.NoError(t, m.Unlock(ctx))
	require.NoError(t, reading.Wait(t))
}

func TestView_Semaphore(t *testing.T) {
	client := cluster(t)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var calls []*etcdtest.Call
	for n := range 4 {
		semaphore := concurrency.NewSemaphore(openSession(t, client), "pool", 2)
		calls = append(calls, etcdtest.Go(func() error { return semaphore.Acquire(ctx) }))
		etcdtest.WaitKeys(t, client, "pool/", n+1)
	}
	states := func(args ...string) (states []string) {
		out := &output{}
		require.NoError(t, run(ctx, out, append(args, "pool")))
		for _, row := range rows(out.String())[2:] {
			state, _, _ := strings.Cut(row, " permit ")
			states = append(states, state)
		}
		return states
	}
	require.Equal(t, []string{"owns", "owns", "1 ahead", "2 ahead"}, states("-permits", "2"))
	require.Equal(t, []string{"owns", "owns if size >= 2", "owns if size >= 3", "owns if size >= 4"}, states())
	cancel()
	for _, call := range calls[2:] {
		require.ErrorIs(t, call.Wait(t), context.Canceled)
	}
}

func TestView_JSON(t *testing.T) {
	client := cluster(t)
	s := openSession(t, client, concurrency.WithIdentity("host-1"))
	m := concurrency.NewMutex(s, "report")
	require.NoError(t, m.Lock(t.Context()))
	out := &output{}
	require.NoError(t, run(t.Context(), out, []string{"-json", "report", "free"}))
	var got struct {
		Locks []struct {
			Name string
			Keys []map[string]any
		}
		Deadlocks []any
	}
	require.NoError(t, json.Unmarshal([]byte(out.String()), &got))
	require.Equal(t, "free", got.Locks[1].Name)
	require.NotNil(t, got.Locks[1].Keys)
	require.Empty(t, got.Locks[1].Keys)
	require.NotNil(t, got.Deadlocks)
	require.Len(t, got.Locks[0].Keys, 1)
	key := got.Locks[0].Keys[0]
	require.InDelta(t, 30.5, key["left_seconds"], 29.5, "from 1 to the TTL")
	delete(key, "left_seconds")
	require.Equal(t, map[string]any{
		"key": m.Key(), "token": float64(m.Rev()), "state": "owns", "kind": "exclusive", "value": "host-1",
		"lease": leaseID(s.Lease()), "ttl_seconds": 60.,
	}, key)
}

func TestFollow_Changes(t *testing.T) {
	client := cluster(t)
	first, second := openSession(t, client), openSession(t, client)
	holder, waiter := concurrency.NewMutex(first, "report"), concurrency.NewMutex(second, "report")
	require.NoError(t, holder.Lock(t.Context()))

	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	out := &output{}
	following := etcdtest.Go(func() error { return run(ctx, out, []string{"-f", "-interval", "10ms", "report"}) })
	// tables waits until n tables were printed, and returns the last one.
	tables := func(n int) []string {
		t.Helper()
		var all []string
		etcdtest.Eventually(t, func() bool {
			text := out.String()
			all = regexp.MustCompile(`(?m)^\d\d:\d\d:\d\d: `).Split(text, -1)[1:]
			return len(all) >= n && strings.HasSuffix(text, "\n\n")
		}, "%d tables", n)
		require.Len(t, all, n, "a table is printed only when something has changed")
		return rows(all[n-1])
	}
	table := tables(1)
	require.Len(t, table, 3)
	require.Regexp(t, `^owns .*`+fmt.Sprint(holder.Rev())+`.* before \d\d:\d\d:\d\d`, table[2])

	waiting := etcdtest.Go(func() error { return waiter.Lock(t.Context()) })
	table = tables(2)
	require.Regexp(t, `^owns .* before \d\d:\d\d:\d\d`, table[2])
	require.Regexp(t, `^1 ahead `, table[3])
	require.NotContains(t, table[3], "before")

	require.NoError(t, holder.Unlock(t.Context()))
	require.NoError(t, waiting.Wait(t))
	table = tables(3)
	require.Len(t, table, 3)
	require.Regexp(t, `^owns .*`+fmt.Sprint(waiter.Rev()), table[2])
	require.NotContains(t, table[2], "before")

	require.NoError(t, waiter.Unlock(t.Context()))
	require.Regexp(t, `is free$`, tables(4)[0])
	interrupt()
	require.NoError(t, following.Wait(t), "the end of following is no error")
}

func TestFollow_Outage(t *testing.T) {
	c := etcdtest.New(t)
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	out := &output{}
	following := etcdtest.Go(func() error {
		return run(ctx, out, []string{
			"-f", "-interval", "10ms", "-command-timeout", "500ms", "-endpoints", c.Endpoint(0), "report",
		})
	})
	printed := func(text string) {
		t.Helper()
		etcdtest.Eventually(t, func() bool { return strings.Contains(out.String(), text) }, "%q in %s", text, out)
	}
	printed("is free")
	c.Stop(0)
	printed("; trying again")
	require.NoError(t, c.Restart(0))
	s := openSession(t, c.Client(t), concurrency.WithIdentity("back"))
	require.NoError(t, concurrency.NewMutex(s, "report").Lock(t.Context()))
	printed("back")
	interrupt()
	require.NoError(t, following.Wait(t))
}

func TestView_Deadlock(t *testing.T) {
	client := cluster(t)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	s1, s2 := openSession(t, client, concurrency.WithIdentity("host-1")), openSession(t, client)
	require.NoError(t, concurrency.NewMutex(s1, "a").Lock(ctx))
	require.NoError(t, concurrency.NewMutex(s2, "b").Lock(ctx))
	one := etcdtest.Go(func() error { return concurrency.NewMutex(s1, "b").Lock(ctx) })
	etcdtest.WaitKeys(t, client, "b/", 2)
	two := etcdtest.Go(func() error { return concurrency.NewMutex(s2, "a").Lock(ctx) })
	etcdtest.WaitKeys(t, client, "a/", 2)

	out := &output{}
	require.NoError(t, run(ctx, out, []string{"b"}))
	require.NotContains(t, out.String(), "deadlock", "one lock alone shows none")
	require.NoError(t, run(ctx, out, []string{"a", "b"}))
	first, second := leaseID(s1.Lease())+" (host-1)", leaseID(s2.Lease())
	require.Contains(t, out.String(), "deadlock, if each of these sessions does one thing at a time:\n")
	require.Contains(t, out.String(), fmt.Sprintf("  %s waits for b behind %s\n", first, second))
	require.Contains(t, out.String(), fmt.Sprintf("  %s waits for a behind %s\n", second, first))

	cancel()
	require.ErrorIs(t, one.Wait(t), context.Canceled)
	require.ErrorIs(t, two.Wait(t), context.Canceled)
}

func TestNestedLocks(t *testing.T) {
	foreign := concurrency.Participant{Kind: concurrency.KindForeign, Lease: 0x1f}
	for key, want := range map[string]string{
		"a/b/1f":      "a/b",
		"a/b/c/1f":    "a/b/c",
		"a/b/1f/7":    "a/b", // of a MultiMutex
		"a/b/~r/1f/7": "a/b",
		"a/b/~p/1f/7": "a/b",
		"a/b/2f":      "",
		"a/notes":     "",
		"a/x/1f":      "a/x",
	} {
		foreign.Key = key
		require.Equal(t, want, nestedLock("a", foreign), key)
	}
}

func TestTimeLeft(t *testing.T) {
	const s = time.Second
	for text, p := range map[string]concurrency.Participant{
		"until deleted":          {},
		"expired":                {Lease: 1},
		"7s of 10s":              {Lease: 1, TTL: 10 * s, Left: 7 * s},
		"4s of 10s":              {Lease: 1, TTL: 10 * s, Left: 4 * s}, // it may be 4.9 s
		"3s of 10s, not renewed": {Lease: 1, TTL: 10 * s, Left: 3 * s},
		"0s of 1s":               {Lease: 1, TTL: s}, // rounded down, always
	} {
		l := newLock(concurrency.Line{Participants: []concurrency.Participant{p}}, 0)
		require.Equal(t, text, l.Keys[0].left())
	}
}

func TestFollow_OutageInJSON(t *testing.T) {
	testsize.Large(t)
	c := etcdtest.New(t)
	_, err := c.Client(t).Put(t.Context(), "report/notes", "")
	require.NoError(t, err)
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	out := &output{}
	following := etcdtest.Go(func() error {
		return run(ctx, out, []string{"-f", "-json", "-interval=10ms", "-command-timeout=2s", "-endpoints", c.Endpoint(0), "report"})
	})
	object := func(i int) (s snapshot) {
		etcdtest.Eventually(t, func() bool { return strings.Count(out.String(), "\n") > i }, "object %d", i)
		require.NoError(t, json.Unmarshal([]byte(rows(out.String())[i]), &s))
		require.Len(t, s.Locks[0].Keys, 1)
		return s
	}
	require.Empty(t, object(0).Error)
	c.Stop(0)
	require.NotEmpty(t, object(1).Error)
	require.NoError(t, c.Restart(0))
	require.Empty(t, object(2).Error, "the recovery is reported although the lock has not changed")
	interrupt()
	require.NoError(t, following.Wait(t))
}
