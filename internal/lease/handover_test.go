package lease

import (
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency/internal/etcdtest"
)

// A deletion that begins after the hand-over must not get even one request out.
func TestUntilHandedOn_HasEndedIfTheLeaseWasHandedOnBefore(t *testing.T) {
	l, err := OpenDefault(etcdtest.New(t).Client(t))
	require.NoError(t, err)
	l.Orphan()

	ctx, cancel := l.UntilHandedOn(t.Context())
	defer cancel()
	require.Error(t, ctx.Err())
}
