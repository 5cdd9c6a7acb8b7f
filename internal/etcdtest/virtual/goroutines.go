package virtual

import (
	"regexp"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
)

var (
	bubbleLabel  = regexp.MustCompile(`synctest bubble \d+`)
	blockedState = regexp.MustCompile(`\[(chan |select|sync\.|IO wait)`)
)

// goroutine is an entry of a stack dump, which is the only way to learn what the goroutines of a bubble are doing.
type goroutine struct {
	header string // such as "goroutine 7 [sleep (durable), synctest bubble 1]:"
	frames string
}

// ownLabel returns the label that the goroutines of the caller's bubble have in stack dumps.
func ownLabel() string { return bubbleLabel.FindString(string(debug.Stack())) }

// goroutines returns the goroutines of the bubble with the label.
func goroutines(label string) []goroutine {
	var found []goroutine
	for stack := range strings.SplitSeq(stackDump(), "\n\n") {
		header, frames, _ := strings.Cut(stack, "\n")
		if bubbleLabel.FindString(header) == label {
			found = append(found, goroutine{header, frames})
		}
	}
	return found
}

func stackDump() string {
	const typicalStack = 2 << 10
	for size := typicalStack * runtime.NumGoroutine(); ; size *= 2 {
		buf := make([]byte, size)
		if n := runtime.Stack(buf, true); n < size {
			return string(buf[:n])
		}
	}
}

func (g goroutine) String() string { return g.header + "\n" + g.frames }

// durablyBlocked reports whether g lets virtual time advance.
func (g goroutine) durablyBlocked() bool { return strings.Contains(g.header, "(durable)") }

// stuck reports whether the goroutines of a bubble only wait, and some for what keeps time from moving. That none is busy
// would not suffice, because a goroutine loses its label while it helps the garbage collector.
func stuck(all []goroutine) bool {
	stopsTime := func(g goroutine) bool { return !g.durablyBlocked() }
	return !slices.ContainsFunc(all, goroutine.busy) && slices.ContainsFunc(all, stopsTime)
}

// busy reports whether g is running or in a system call, or waits only for a processor or the garbage collector.
func (g goroutine) busy() bool { return !g.durablyBlocked() && !blockedState.MatchString(g.header) }
