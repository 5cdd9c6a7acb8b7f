package api_test

import (
	"context"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency"
)

// The work returns before its watch has begun, so only the resignation finds the loss.
func TestRunLeader_ReportsALossThatOnlyItsReleaseShows(t *testing.T) {
	t.Parallel()
	for _, result := range []error{nil, errors.New("the work has failed")} {
		virtualLockTest(t, func(t *testing.T, l *lockTest) {
			runs := 0
			err := concurrency.RunLeader(t.Context(), l.client, l.name, "", func(_ context.Context, e *concurrency.Election) error {
				runs++
				l.delete(t, e.Key())
				return result
			})

			require.ErrorIs(t, err, concurrency.ErrKeyDeleted)
			require.True(t, result == nil || errors.Is(err, result), err)
			require.Equal(t, 1, runs)
		})
	}
}
