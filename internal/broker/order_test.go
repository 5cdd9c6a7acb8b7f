package broker

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency/internal/lock"
)

// A writer gives up its place. A reader is next, and then another writer.
func TestPlaceSkipsAnotherKindOnlyInAnOverload(t *testing.T) {
	for name, c := range map[string]struct {
		overloaded bool
		reader     []option
		skipped    bool
	}{
		"overload":     {true, []option{within(3 * time.Second)}, true},
		"few failures": {false, []option{within(3 * time.Second)}, false},
		"enough time":  {true, []option{within(5 * time.Second)}, false},
		"no deadline":  {true, nil, false},
	} {
		t.Run(name, func(t *testing.T) {
			play(t, func(s *scene) {
				first := s.queue(writer)
				if c.overloaded {
					s.overload()
				}
				s.ask(reader, c.reader...)
				later := s.ask(writer)
				time.Sleep(2 * time.Second)
				if s.giveUp(first); c.skipped {
					s.requirePlaces(later)
				} else {
					require.Len(s, s.interrupted, 1)
				}
			})
		})
	}
}

func TestStarvingKindGetsTheNextPlace(t *testing.T) {
	for common, rare := range map[lock.Rule]lock.Rule{writer: reader, reader: writer} {
		play(t, func(s *scene) {
			holder, deadline := s.hold(common), within(3*time.Second)
			failing := s.askMany(overloadFailures, rare, deadline)
			skipped, lucky := s.ask(common, deadline), s.ask(rare, deadline)
			s.ask(rare, deadline)
			time.Sleep(2 * time.Second)
			for _, c := range failing {
				s.giveUp(c)
			}
			s.requirePlaces()
			s.release(holder)
			s.requirePlaces(lucky)
			s.reachHead(lucky.place)
			s.release(lucky)
			s.requirePlaces(skipped)
		})
	}
}

// starve lets enough calls with the rule fail, and returns another one.
func (s *scene) starve(r lock.Rule) *call {
	for range overloadFailures {
		s.giveUp(s.ask(r))
	}
	return s.ask(r)
}

func TestKindThatHoldsOvertakesNobody(t *testing.T) {
	for hasty, patient := range map[lock.Rule]lock.Rule{reader: writer, writer: reader, lock.Permits(2): writer} {
		play(t, func(s *scene) {
			holder, waiter := s.hold(hasty), s.ask(patient, within(10*time.Second))
			time.Sleep(6 * time.Second)
			s.starve(hasty)
			s.requirePlaces()
			s.release(holder)
			s.requirePlaces(waiter)
		})
	}
}

// Two other kinds could take turns.
func TestHastyCallsCannotKeepAPatientOneOut(t *testing.T) {
	play(t, func(s *scene) {
		holder, waiter := s.hold(reader), s.ask(writer, within(10*time.Second))
		time.Sleep(6 * time.Second)
		permit := s.starve(lock.Permits(2))
		s.release(holder)
		s.requirePlaces(permit)
		s.reachHead(permit.place)
		s.starve(reader)
		s.release(permit)
		s.requirePlaces(waiter)
	})
}
