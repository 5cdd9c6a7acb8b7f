package lock

import (
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// Beyond maxRechecks, the sweeper stops looking for late joins. Keys with which it has finished must not count.
func TestSweeper_LooksForALateJoinAfterManyFinishedKeys(t *testing.T) {
	p := newParticipant(openSession(t), "lock")
	s := &sweeper{rechecks: map[recheckID]*recheck{}, timer: time.AfterFunc(time.Hour, func() {})}
	defer s.timer.Stop()
	readOnce := func(key string, b backoff) *recheck {
		r := &recheck{participant: p, key: key, backoff: b}
		s.rechecks[r.id()] = r
		s.planNextRead(r, nil)
		return r
	}

	for n := range maxRechecks {
		readOnce(strconv.Itoa(n), lastBackoff())
	}
	require.NotZero(t, readOnce("late join", firstBackoff()).next)
}
