package broker

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestMaxWaitStartsNoTimerThatIsDue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		try := &call{Bounded: true}
		try.setContext(t.Context())
		require.Nil(t, try.afterMaxWait())

		late := &call{Bounded: true, MaxWait: time.Second}
		late.setContext(t.Context())
		time.Sleep(time.Second)
		require.Len(t, late.afterMaxWait(), 1) // the channel of a timer always has the length 0
	})
}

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
