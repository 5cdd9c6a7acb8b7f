package hooks

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// The lease may be lost a moment before a call reports that it has acquired the lock.
func TestTrace_HoldEndsOnce(t *testing.T) {
	var events []string
	trace := New(Funcs{
		Acquired: func(Event) { events = append(events, "acquired") },
		Lost:     func(e Event) { events = append(events, e.Err.Error()) },
		Released: func(Event) { events = append(events, "released") },
	})
	for range 2 {
		h := trace.Requested(Event{})
		h.Acquired(trace, 0)
		h.Released(t.Context(), nil)
		h.Released(t.Context(), nil)
		h.Lost(context.Canceled)
		trace.EndHolds(context.DeadlineExceeded, 0)
	}
	trace.Wait()
	require.Equal(t, []string{"acquired", "released", "acquired", context.DeadlineExceeded.Error()}, events)
}

// Close waits for the hooks while they return, one after the other.
func TestTrace_WaitWhileHooksReturn(t *testing.T) {
	called := 0
	trace := New(Funcs{Ended: func(Event) { called++ }})
	for n := range 5000 {
		trace.Ended(nil)
		trace.Ended(nil)
		trace.Wait()
		require.Equal(t, 2*n+2, called)
	}
}

func TestSlowHookDropsEvents(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		slow := make(chan struct{})
		var events []string
		trace := New(Funcs{
			Renewed: func(Event) {
				<-slow
				events = append(events, "renewed")
			},
			Acquired: func(Event) { events = append(events, "acquired") },
			Lost:     func(Event) { events = append(events, "lost") },
			Ended:    func(Event) { events = append(events, "ended") },
		})
		before := trace.Requested(Event{})
		for range maxHooksQueue {
			trace.Renewed(time.Now(), time.Now())
		}
		time.Sleep(hookTimeout)
		trace.Renewed(time.Now(), time.Now())
		trace.Call(func() { events = append(events, "called") })
		after := trace.Requested(Event{})
		before.Acquired(trace, 0)
		after.Acquired(trace, 0)
		trace.Ended(context.DeadlineExceeded)
		after.Lost(context.DeadlineExceeded)
		close(slow)
		trace.Wait()
		require.Equal(t, append(slices.Repeat([]string{"renewed"}, maxHooksQueue), "acquired", "ended", "lost"), events)
	})
}

func TestSlowHookKeepsDeletionsInPairs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		slow := make(chan struct{})
		var events []string
		trace := New(Funcs{
			Renewed:    func(Event) { <-slow },
			LeftBehind: func(e Event) { events = append(events, "left "+e.Key) },
			CleanedUp:  func(e Event) { events = append(events, "cleaned "+e.Key) },
		})
		fail := func(key string) *Deletion {
			d := trace.Deleting(Event{Key: key}, func() error { return nil })
			d.Failed(context.DeadlineExceeded)
			return d
		}

		early := fail("early")
		for range maxHooksQueue {
			trace.Renewed(time.Now(), time.Now())
		}
		time.Sleep(2 * hookTimeout)
		late := fail("late")
		early.End(true)

		close(slow)
		trace.Wait()
		late.End(true)
		trace.Wait()
		require.Equal(t, []string{"left early", "cleaned early"}, events)
	})
}
