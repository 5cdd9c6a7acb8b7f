package docs

import (
	"context"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/concurrencytest"
)

// callUnfenced is that of ExampleHeld_Deadline.
func callUnfenced(ctx context.Context, held *concurrency.Held, send func(context.Context, time.Time) error) error {
	const timeout = 2 * time.Second // keep it short, because a failed call holds the lock that long
	const skew = time.Second        // the most that the receiver's clock can be behind ours

	notAfter := time.Now().Add(timeout)
	if latest := held.Deadline().Add(-skew); latest.Before(notAfter) {
		notAfter = latest
	}
	ctx, cancel := context.WithDeadline(ctx, notAfter)
	defer cancel()
	if err := ctx.Err(); err != nil {
		return err // nothing was sent
	}

	err := send(ctx, notAfter) // if send may retry, sleep after a success too
	if err != nil {
		// The request may still arrive. Keep the lock until the receiver would refuse it, even if ctx is done.
		time.Sleep(time.Until(notAfter.Add(skew)))
	}
	return err
}

// callUntilDeadline is the obvious recipe, which relies on the safety margin for the difference between the clocks.
func callUntilDeadline(ctx context.Context, held *concurrency.Held, send func(context.Context, time.Time) error) error {
	notAfter := held.Deadline()
	ctx, cancel := context.WithDeadline(ctx, notAfter)
	defer cancel()

	err := send(ctx, notAfter)
	if err != nil {
		time.Sleep(time.Until(notAfter))
	}
	return err
}

func TestCallUnfenced_IsThatOfTheExample(t *testing.T) {
	closure := regexp.MustCompile(`(?ms)^\tcallUnfenced := func.*?^\t}$`).FindString(readFile(t, "example_services_test.go"))
	require.NotEmpty(t, closure)
	function := strings.Replace(outdent(closure), "callUnfenced := func", "func callUnfenced", 1)
	require.Contains(t, readFile(t, "internal/tests/docs/examples_deadline_test.go"), function)
}

// A stuckCall is a holder's call that gets no response, to a receiver whose clock is a second behind.
type stuckCall struct {
	margin   time.Duration
	canceled bool // the holder's context is canceled during the call
	cutOff   bool // the holder can't reach etcd, and calls shortly before its deadline
}

// play lets the request arrive at the worst moment, which is when the next holder starts. It returns whether the receiver
// accepts the request then, and how long after the call that is.
func (c stuckCall) play(
	t *testing.T, recipe func(context.Context, *concurrency.Held, func(context.Context, time.Time) error) error,
) (accepted bool, blocked time.Duration) {
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		client, network := etcd.Client()
		locks := concurrency.NewLocks(client, concurrency.WithTTL(30), concurrency.WithSafetyMargin(c.margin))
		rivalClient, _ := etcd.Client()
		rival := concurrency.NewLocks(rivalClient)

		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		sent, done := make(chan time.Time, 1), make(chan error, 1)
		go func() {
			done <- locks.Do(ctx, "lamp", func(ctx context.Context, held *concurrency.Held) error {
				if c.cutOff {
					network.Stall(time.Hour)
					time.Sleep(time.Until(held.Deadline()) - 1100*time.Millisecond)
				}
				return recipe(ctx, held, func(ctx context.Context, notAfter time.Time) error {
					sent <- notAfter
					if c.canceled {
						cancel()
					}
					<-ctx.Done()
					return ctx.Err()
				})
			})
		}()

		notAfter := <-sent
		began := time.Now()
		next, err := rival.Acquire(t.Context(), "lamp")
		require.NoError(t, err)
		defer next.Release(t.Context())

		receiverClock := time.Now().Add(-time.Second)
		accepted, blocked = receiverClock.Before(notAfter), time.Since(began)
		require.Error(t, <-done)
	})
	return accepted, blocked
}

func TestCallUnfenced_HoldsWithAClockThatIsBehind(t *testing.T) {
	for name, call := range map[string]stuckCall{
		"release":      {margin: 5 * time.Second},
		"cancellation": {margin: 5 * time.Second, canceled: true},
		"expiry":       {cutOff: true}, // without a margin, which would hide the difference between the clocks
	} {
		t.Run(name, func(t *testing.T) {
			accepted, blocked := call.play(t, callUnfenced)
			require.False(t, accepted, "the stale request was accepted")
			require.Less(t, blocked, 4*time.Second)

			accepted, _ = call.play(t, callUntilDeadline)
			require.True(t, accepted, "the case is too mild to show the flaw of the obvious recipe")
		})
	}
}

// The time long past that Deadline returns, minus the skew, could mean "no limit" to a receiver.
func TestCallUnfenced_SendsNothingWithoutTheLock(t *testing.T) {
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		client, _ := etcd.Client()
		held, err := concurrency.NewLocks(client).Acquire(t.Context(), "lamp")
		require.NoError(t, err)
		require.NoError(t, held.Release(t.Context()))

		require.Error(t, callUnfenced(t.Context(), held, func(context.Context, time.Time) error {
			t.Error("a request was sent")
			return nil
		}))
	})
}
