package history

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
)

// Resolve finds out whether transactions of unknown outcome were committed: their values are among the commits, or not. One that
// only deletes stays unknown. Those that were not committed are removed, because what their attempts have read was recorded
// separately. Resolve also looks up the values of reads that returned only the revision. The history has to be complete.
func Resolve(h History) History {
	at, values := map[[2]string]time.Duration{}, valuesOf(h)
	for _, c := range all(h, func(r Record) *Commit { return r.Commit }) {
		at[[2]string{c.Key, c.Value}] = c.At
	}
	var resolved History
	for _, r := range h {
		if r.Txn != nil {
			t := *r.Txn
			if t.Unknown && !settle(&t, at) {
				continue
			}
			t.Reads = maps.Clone(t.Reads)
			for key, rev := range t.Revs {
				if _, ok := t.Reads[key]; !ok {
					if t.Reads == nil {
						t.Reads = map[string]string{}
					}
					t.Reads[key] = values[keyRev{key, rev}]
				}
			}
			r.Txn = &t
		}
		resolved = append(resolved, r)
	}
	return resolved
}

// settle looks for a transaction of unknown outcome among the commits. It returns false if it was not committed.
func settle(t *Txn, at map[[2]string]time.Duration) (stays bool) {
	stays = true
	for key, value := range t.Writes {
		if value == "" {
			continue
		}
		if committed, ok := at[[2]string{key, value}]; ok {
			t.Unknown, t.Return = false, max(committed, t.Call)
			return true
		}
		stays = false
	}
	return stays
}

// keyRev is a version of a key.
type keyRev struct {
	key string
	rev int64
}

func valuesOf(h History) map[keyRev]string {
	values := map[keyRev]string{}
	for _, c := range all(h, func(r Record) *Commit { return r.Commit }) {
		values[keyRev{c.Key, c.Rev}] = c.Value
	}
	return values
}

// SerializableSnapshot is the level at which keys that are only written conflict too.
const SerializableSnapshot = "SerializableSnapshot"

// ReadCommitted is the level at which transactions have no snapshot.
const ReadCommitted = "ReadCommitted"

// checkCommits finds values that were committed twice, values of an answered transaction that were not committed, and reads of
// values that were never committed. It ignores deletions, because they can't be attributed; checkStore finds those that are lost.
func checkCommits(h History, tally Tally) (found []Violation) {
	times, values := map[[2]string]int{}, valuesOf(h)
	for _, c := range all(h, func(r Record) *Commit { return r.Commit }) {
		times[[2]string{c.Key, c.Value}]++
	}
	if len(times) == 0 {
		return nil // the history has none
	}
	for _, t := range all(h, func(r Record) *Txn { return r.Txn }) {
		accuse := func(what, key, value string) {
			found = append(found, Violation{what, t.Package, t.Return, fmt.Sprintf(
				"%v, %s: %s=%q: %d times committed", t.Who, describe(t), key, value, times[[2]string{key, value}])})
		}
		if len(t.Writes) > 0 { // a commit is atomic, so one value shows what has become of its deletions too
			tally.JudgeIf("doubled", !deletesOnly(t))
			tally.JudgeIf("lost", !deletesOnly(t) && !t.Unknown)
		}
		for key, value := range t.Writes {
			switch n := times[[2]string{key, value}]; {
			case value == "":
			case n > 1:
				accuse("doubled", key, value)
			case n == 0 && !t.Unknown:
				accuse("lost", key, value)
			}
		}
		for key, value := range t.Reads {
			tally.JudgeIf("dirty", !t.Unknown)
			if value != "" && times[[2]string{key, value}] == 0 && !t.Unknown {
				accuse("dirty", key, value)
			}
		}
		for key, rev := range t.Revs {
			value, ok := values[keyRev{key, rev}]
			if rev != 0 && !ok || value != t.Reads[key] {
				accuse("dirty", key, fmt.Sprint("revision ", rev))
			}
		}
	}
	return found
}

func describe(t Txn) string {
	text := fmt.Sprintf("read %s, wrote %s", list(t.Reads), list(t.Writes))
	if t.Unknown {
		text += ", outcome unknown"
	}
	return text
}

// list returns the entries in the order of their keys.
func list(m map[string]string) string {
	if len(m) == 0 {
		return "nothing"
	}
	var parts []string
	for _, key := range slices.Sorted(maps.Keys(m)) {
		parts = append(parts, fmt.Sprintf("%s=%q", key, m[key]))
	}
	return strings.Join(parts, " ")
}
