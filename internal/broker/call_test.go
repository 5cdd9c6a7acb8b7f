package broker

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestTryStartsNoTimer(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	try := &call{Bounded: true, broker: &Broker{}, scheduler: &scheduler{}}
	try.setContext(ctx)
	cancel() // so that the call doesn't sleep for long

	var err error
	allocations := testing.AllocsPerRun(100, func() { err = try.followScheduler(snapshot{}) })
	require.ErrorIs(t, err, context.Canceled)
	require.Zero(t, allocations, "a timer would allocate")
}
