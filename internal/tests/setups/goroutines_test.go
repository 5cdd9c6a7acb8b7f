package setups

import (
	"strings"
	"testing/synctest"

	"example.com/etcd/concurrency/internal/etcdtest/stackdump"
)

// goroutines returns the stacks of the bubble's goroutines by their IDs. Only one bubble may be running.
func goroutines() map[string]string {
	synctest.Wait()
	stacks := make(map[string]string)
	for _, g := range stackdump.All() {
		if strings.Contains(g.Header, "synctest bubble") {
			stacks[strings.Fields(g.Header)[1]] = g.String()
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
