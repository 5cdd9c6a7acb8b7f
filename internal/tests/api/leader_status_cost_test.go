package api_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest/clientkind"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

func TestRunLeader_ObservesOnTheStreamOfItsSession(t *testing.T) {
	for _, ttl := range []int{10, 30, 60, 120} {
		virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
			t := b.T()
			client, meter := meteredClient(b, "candidate", "")
			work := func(context.Context) error {
				time.Sleep(time.Minute)
				return nil
			}

			err := concurrency.RunLeader(t.Context(), client, "election", "", work, concurrency.WithTTL(ttl),
				concurrency.WithStatus(new(concurrency.LeaderStatus)), concurrency.WithLeaders(func(concurrency.Leader) {}))
			require.NoError(t, err)
			watchStreams := clientkind.Pick(1, 3) // for the term and the two observers
			require.Equal(t, 1+watchStreams, meter.take().streams, "TTL %d: one stream is for renewals", ttl)
		})
	}
}
