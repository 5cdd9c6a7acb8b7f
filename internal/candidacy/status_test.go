package candidacy

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency/internal/observe"
)

// A store that was wiped hands out the revision of this process's former term again.
func TestLeaderStatus_AnotherLeaderWithTheSameRevision(t *testing.T) {
	var status Status
	term, end := context.WithCancel(t.Context())
	status.elected(term, observe.Leader{Key: "job/1", Rev: 2, Value: "first"})
	end()
	second := observe.Leader{Key: "job/2", Rev: 2, Value: "second"}
	status.observe(second)
	require.Equal(t, second, status.Leader())
}
