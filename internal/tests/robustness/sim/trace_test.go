package sim

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"example.com/etcd/concurrency/internal/etcdtest/virtual"
	"example.com/etcd/concurrency/internal/tests/robustness/history"
	"example.com/etcd/concurrency/internal/tests/robustness/workload"
)

func TestStorms(t *testing.T) {
	const renewals, client, at = 20, 1, time.Minute
	trace := newTrace()
	for range renewals {
		trace.add(virtual.Event{At: at, Client: "client-1", Kind: virtual.KeepAlive, What: virtual.Sent})
	}
	storms := func(sessions, openedBy int, openedAt time.Duration) []workload.Found {
		open := history.Call{Client: openedBy, Op: "NewSession", Call: openedAt}
		h := slices.Repeat(history.History{{Call: &open}}, sessions)
		return trace.storms(Plan{Workers: 1}, h)
	}

	assert.Empty(t, storms(renewals, client, at), "each renewal is the first of a session")
	assert.Len(t, storms(2, client, at), 1, "too few sessions")
	assert.Len(t, storms(renewals, client+1, at), 1, "sessions of another client")
	assert.Len(t, storms(renewals, client, at-time.Second), 1, "sessions of another second")
}
