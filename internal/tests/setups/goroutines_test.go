package setups

import (
	"runtime"
	"strings"
	"testing/synctest"
)

// goroutines returns the stacks of the bubble's goroutines by their IDs. Only one bubble may be running.
func goroutines() map[string]string {
	synctest.Wait()
	buf := make([]byte, 128<<10)
	n := runtime.Stack(buf, true)
	for ; n == len(buf); n = runtime.Stack(buf, true) {
		buf = make([]byte, 2*len(buf))
	}
	stacks := make(map[string]string)
	for stack := range strings.SplitSeq(string(buf[:n]), "\n\n") {
		if head, _, _ := strings.Cut(stack, "\n"); strings.Contains(head, "synctest bubble") {
			stacks[strings.Fields(head)[1]] = stack
		}
	}
	return stacks
}

// goroutinesSince returns the stacks of the goroutines that are not in before.
func goroutinesSince(before map[string]string) (stacks []string) {
	for id, stack := range goroutines() {
		if _, old := before[id]; !old {
			stacks = append(stacks, stack)
		}
	}
	return stacks
}
