package broker

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency/internal/lock"
)

func TestFreeLockNeedsNoGoroutine(t *testing.T) {
	play(t, func(s *scene) {
		s.release(s.hold(writer))
		require.Empty(s, s.started)
		require.True(s, s.idle())
	})
}

func TestPlacesCouldHoldTogether(t *testing.T) {
	for r, places := range map[lock.Rule]int{writer: 1, lock.Permits(3): 3, lock.Permits(50): maxWaiting, reader: maxWaiting} {
		play(t, func(s *scene) {
			calls := append([]*call{s.queue(r)}, s.askMany(100, r)...)
			s.requirePlaces(calls[:places]...)
		})
	}
}

func TestKindsAreServedInOrder(t *testing.T) {
	play(t, func(s *scene) {
		first, second, last := s.hold(reader), s.ask(writer), s.askMany(3, reader)
		s.requirePlaces()
		s.release(first)
		s.reachHead(second.place)
		s.requirePlaces()
		s.release(second)
		s.requirePlaces(last...)
	})
}

// The scheduler does not even learn that a holder has lost its lock.
func TestHolderExcludesOthersUntilItsReleaseEnds(t *testing.T) {
	play(t, func(s *scene) {
		holder, next := s.hold(writer), s.ask(writer)
		s.requirePlaces()
		s.beginRelease(holder, false)
		s.decide()
		s.requirePlaces()
		s.endRelease(holder, nil, false)
		s.decide()
		s.requirePlaces(next)
	})
}

func TestPlaceOutlivesItsCall(t *testing.T) {
	play(t, func(s *scene) {
		first, second := s.queue(writer), s.ask(writer)
		s.giveUp(first)
		require.Empty(s, s.interrupted)
		s.reachHead(first.place)
		s.requireHolders(second)
	})
}

func TestPlaceGoesWithTheLastCall(t *testing.T) {
	play(t, func(s *scene) {
		first := s.queue(reader)
		s.giveUp(first)
		require.Len(s, s.interrupted, 1)
		second := s.ask(reader)
		s.requirePlaces() // it would meet the ticket of the first
		s.respond(first.place, false, context.Canceled)
		require.Len(s, s.abandoned, 1)
		s.requirePlaces(second)
	})
}

func TestOldestCallIsServedFirst(t *testing.T) {
	play(t, func(s *scene) {
		permit := lock.Permits(2)
		first, second, third := s.queue(permit), s.queue(permit), s.ask(permit)
		s.giveUp(first)
		s.reachHead(third.place)
		s.requireHolders(second)
		s.requirePlaces(third)
	})
}

func TestYoungerCallDoesNotGetThePlaceAtTheHead(t *testing.T) {
	play(t, func(s *scene) {
		permit := lock.Permits(2)
		first, second := s.queue(permit), s.queue(permit)
		s.reachHead(first.place)
		s.requireHolders(first)
		s.requirePlaces(second)
	})
}

func TestCallThatHasEndedIsNotServed(t *testing.T) {
	play(t, func(s *scene) {
		ctx, cancel := context.WithCancel(s.Context())
		first, second := s.queue(writer, func(c *call) { c.ctx = ctx }), s.ask(writer)
		cancel()
		s.reachHead(first.place)
		require.Equal(s, context.Canceled, first.err)
		s.requireHolders(second)

		third := s.ask(writer)
		s.release(second)
		s.closedBy = ErrClosed
		s.reachHead(third.place)
		require.Equal(s, ErrClosed, third.err)
		require.True(s, s.idle())
	})
}

func TestHandOver(t *testing.T) {
	for name, c := range map[string]struct {
		holder, next lock.Rule
		opts         []option
		want         bool
	}{
		"writer":        {writer, writer, nil, true},
		"permit":        {lock.Permits(1), lock.Permits(1), nil, true},
		"another kind":  {writer, reader, nil, false},
		"may not share": {writer, writer, []option{sharesNothing}, false},
	} {
		t.Run(name, func(t *testing.T) {
			play(t, func(s *scene) {
				holder, next := s.hold(c.holder), s.ask(c.next, c.opts...)
				successor := s.beginRelease(holder, true)
				require.Equal(s, c.want, successor != nil)
				s.endRelease(holder, successor, c.want)
				if s.decide(); c.want {
					s.requireHolders(next)
					require.Empty(s, s.started)
				} else {
					s.requirePlaces(next)
				}
			})
		})
	}
}

func TestCallsThatMayNotShareKeepToTheirOwnPlaces(t *testing.T) {
	for _, opts := range [][2][]option{{{sharesNothing}, nil}, {nil, {sharesNothing}}} {
		play(t, func(s *scene) {
			first, second := s.queue(writer, opts[0]...), s.ask(writer, opts[1]...)
			s.giveUp(first)
			require.Equal(s, []*place{first.place}, s.interrupted)
			require.Nil(s, second.place)
		})
		play(t, func(s *scene) {
			first, second := s.queue(reader, opts[0]...), s.queue(reader, opts[1]...)
			s.reachHead(second.place)
			s.requireHolders(second)
			s.requirePlaces(first)
		})
	}
}

func TestCallWithTimeGetsThePlaceAfterOneWasWasted(t *testing.T) {
	play(t, func(s *scene) {
		first := s.queue(writer, sharesNothing)
		s.overload()
		late := s.ask(writer, sharesNothing, within(time.Second))
		time.Sleep(900 * time.Millisecond)
		fresh := s.ask(writer, sharesNothing, within(time.Second))

		s.giveUp(first)
		s.respond(first.place, false, context.Canceled)
		s.requirePlaces(fresh)
		s.reachHead(fresh.place)
		s.release(fresh)
		s.requirePlaces(late)
	})
}

func TestReadersOfAFreeNameAreNotRationed(t *testing.T) {
	for _, r := range []lock.Rule{reader, lock.Permits(1000)} {
		play(t, func(s *scene) {
			early := s.askMany(200, r)
			s.requirePlaces(early[:maxWaiting]...)
			s.reachHead(early[0].place)
			s.requirePlaces(early[1:]...)

			s.askMany(200, r) // another process may have begun to wait by now
			s.requirePlaces(early[1:]...)
		})
	}
}

func TestReadersOfABusyNameAreRationed(t *testing.T) {
	play(t, func(s *scene) {
		calls := s.askMany(200, reader)
		s.findBusy(calls[0].place)
		s.reachHead(calls[0].place)
		s.requirePlaces(calls[1 : 1+maxWaiting]...)
	})
}

func TestOverdueCallWaitsOnlyForResponses(t *testing.T) {
	play(t, func(s *scene) {
		calls := s.askMany(2, writer)
		for _, c := range calls {
			s.markOverdue(c)
			s.decide()
			require.NoError(s, c.err)
		}
		s.findBusy(calls[0].place)
		for _, c := range calls {
			require.Equal(s, lock.ErrLocked, c.err)
			require.False(s, c.behindHolder)
		}
	})
}

func TestTryBesideAHolder(t *testing.T) {
	play(t, func(s *scene) {
		s.hold(reader)
		s.requirePlaces(s.askMany(100, reader, tries)...)
	})
	play(t, func(s *scene) {
		s.hold(reader)
		s.ask(writer)
		for _, r := range []lock.Rule{writer, reader} {
			c := s.ask(r, tries)
			require.Equal(s, lock.ErrLocked, c.err)
			require.True(s, c.behindHolder)
		}
	})
}

func TestTriesShareAResponse(t *testing.T) {
	play(t, func(s *scene) {
		first := s.ask(writer, tries)
		second, third, other := s.ask(writer, tries), s.ask(writer, tries), s.ask(reader, tries)
		s.respond(first.place, false, lock.ErrLocked)
		require.NoError(s, second.err, "the lock may have been released before it arrived")
		s.respond(second.place, false, lock.ErrLocked)
		require.Equal(s, lock.ErrLocked, third.err)
		s.requirePlaces(other)
	})
}

// A call that is admitted as it gives up never sends its join.
func TestCallThatLeavesBeforeItsJoinFreesTheName(t *testing.T) {
	play(t, func(s *scene) {
		s.giveUp(s.ask(writer))
		require.True(s, s.idle())
	})
}

func TestCallIsServedBesideAPlaceThatIsLeaving(t *testing.T) {
	play(t, func(s *scene) {
		first, second := s.queue(reader), s.queue(reader)
		s.giveUp(first)
		s.reachHead(second.place)
		s.requireHolders(second)
	})
}

// Otherwise two goroutines would send the join of one place.
func TestCallThatSendsItsJoinKeepsItsPlace(t *testing.T) {
	play(t, func(s *scene) {
		first, second := s.ask(reader), s.ask(reader)
		s.findBusy(second.place)
		s.reachHead(second.place)
		s.requireHolders(second)
		s.requirePlaces(first)
	})
}

// The swap leaves both places without a call: one gets a call that has ended, and the other one that can't wait.
func TestTwoPlacesLoseTheirCallsAtOnce(t *testing.T) {
	play(t, func(s *scene) {
		ctx, cancel := context.WithCancel(s.Context())
		holder, first, second := s.hold(writer), s.ask(reader, func(c *call) { c.ctx = ctx }), s.ask(reader)
		s.release(holder)
		s.findBusy(first.place)
		s.markOverdue(second)
		s.decide()
		cancel()
		require.NotPanics(s, func() { s.reachHead(second.place) })
		require.Equal(s, context.Canceled, first.err)
		s.requireHolders()
		s.requirePlaces()
	})
}
