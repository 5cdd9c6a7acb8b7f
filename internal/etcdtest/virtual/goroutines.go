package virtual

import (
	"regexp"
	"runtime/debug"
	"slices"
	"strings"
	"testing/synctest"

	"example.com/etcd/concurrency/internal/etcdtest/stackdump"
)

var (
	bubbleLabel  = regexp.MustCompile(`synctest bubble \d+`)
	blockedState = regexp.MustCompile(`\[(chan |select|sync\.|IO wait)`)
)

// goroutine is an entry of a stack dump, which is the only way to learn what the goroutines of a bubble are doing.
type goroutine struct{ stackdump.Goroutine }

// ownLabel returns the label that the goroutines of the caller's bubble have in stack dumps.
func ownLabel() string { return bubbleLabel.FindString(string(debug.Stack())) }

// goroutines returns the goroutines of the bubble with the label.
func goroutines(label string) []goroutine {
	var found []goroutine
	for _, g := range stackdump.All() {
		if bubbleLabel.FindString(g.Header) == label {
			found = append(found, goroutine{g})
		}
	}
	return found
}

// LibraryGoroutines waits until all other goroutines of the bubble are blocked, and returns those of the library.
func (*Bubble) LibraryGoroutines() []stackdump.Goroutine {
	synctest.Wait()
	label := ownLabel()
	return slices.DeleteFunc(stackdump.Library(), func(g stackdump.Goroutine) bool {
		return bubbleLabel.FindString(g.Header) != label
	})
}

// durablyBlocked reports whether g lets virtual time advance.
func (g goroutine) durablyBlocked() bool { return strings.Contains(g.Header, "(durable)") }

// stuck reports whether the goroutines of a bubble only wait, and some for what keeps time from moving. That none is busy
// would not suffice, because a goroutine loses its label while it helps the garbage collector.
func stuck(all []goroutine) bool {
	stopsTime := func(g goroutine) bool { return !g.durablyBlocked() }
	return !slices.ContainsFunc(all, goroutine.busy) && slices.ContainsFunc(all, stopsTime)
}

// busy reports whether g is running or in a system call, or waits only for a processor or the garbage collector.
func (g goroutine) busy() bool { return !g.durablyBlocked() && !blockedState.MatchString(g.Header) }
