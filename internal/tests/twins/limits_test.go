package twins

import (
	"fmt"
	"testing"
	"time"
)

// A load is what a client has cost in the last minute of a fault, and how long it has taken to recover.
type load struct {
	requests, streams, logins int
	lines                     int // in the client's logger
	open                      int // the most streams at one time
	recovery                  time.Duration
}

func (l load) messages() int { return l.requests + l.streams + l.logins }

func (l load) String() string {
	return fmt.Sprintf("%d requests, %d streams, %d logins; %d log lines; %d open streams; recovery in %v",
		l.requests, l.streams, l.logins, l.lines, l.open, l.recovery.Round(100*ms))
}

// limits are the most that a cell may have of each figure.
type limits struct {
	messages, lines, open int
	recovery              time.Duration
}

// exceptions has the cells that may pass a limit, with their higher limits. The figures that are left out keep theirs.
var exceptions = map[string]limits{
	// Each holder goes on asking with its own credentials whether it has been evicted, at 24 messages a minute.
	"denied/Do-hold/100/interceptor": {messages: 3000},
	"denied/leader/100/interceptor":  {messages: 3000},
	// Each refused cleanup is sent by itself, and successful renewals keep releasing them, at 16 requests a minute.
	"quota/Do-hold/100/interceptor": {messages: 1800, lines: 1800},
	"quota/Do-wait/100/interceptor": {messages: 1800, lines: 1800},
}

// limits returns the ordinary limits of the cell, which the package comment explains.
func (c loadCell) limits(upstream load) limits {
	extra := 600 + 10*c.calls
	open := 16 // as in docs/operations.md
	if c.kind.intercepted {
		open *= 2
	}
	return limits{
		messages: upstream.messages() + extra,
		lines:    upstream.lines + extra,
		open:     open,
		recovery: upstream.recovery + 5*time.Second,
	}
}

func (c loadCell) check(t *testing.T, upstream, here load) {
	t.Logf("\nupstream: %v\nhere:     %v", upstream, here)
	most, excused := c.limits(upstream), exceptions[c.String()]
	checkFigure(t, "messages a minute", here.messages(), most.messages, excused.messages)
	checkFigure(t, "log lines a minute", here.lines, most.lines, excused.lines)
	checkFigure(t, "open streams", here.open, most.open, excused.open)
	checkFigure(t, "time to recover", here.recovery, most.recovery, excused.recovery)
}

// checkFigure compares a figure with its limit, or with that of its exception unless that is zero.
func checkFigure[T int | time.Duration](t *testing.T, what string, got, most, excused T) {
	t.Helper()
	switch {
	case excused == 0 && got > most:
		t.Errorf("%s: %v, want at most %v", what, got, most)
	case excused > 0 && got > excused:
		t.Errorf("%s: %v, want at most %v, the limit of its exception", what, got, excused)
	case excused > 0 && got <= most*9/10: // with a margin, because figures vary
		t.Errorf("%s: %v is well within the ordinary limit of %v, so the exception is no longer needed", what, got, most)
	}
}
