package history

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"sort"
	"time"
)

// checkStore compares transactions with the history of the store, which has to contain every change of every register. etcd
// commits in the order of revisions, so there is no order to search for:
//
//   - A transaction that was committed at a revision has read what the store contained at the one before.
//   - One that wrote nothing has read what the store contained at a single revision, which is not older than the one that the
//     store was known to have when the transaction began. At ReadCommitted each read has a revision of its own.
//   - The writes of one transaction have one revision, that of its answer.
//   - At SerializableSnapshot, nobody has put a key that a transaction puts since it has read.
func checkStore(h History, tally Tally) (found []Violation) {
	s := storeOf(h)
	for _, t := range all(h, func(r Record) *Txn { return r.Txn }) {
		weak := t.Level == ReadCommitted && len(t.Writes) > 0
		tally.JudgeIf("serializability", !t.Unknown && !weak)
		if text := s.judge(t); text != "" {
			found = append(found, Violation{"serializability", t.Package, t.Return, fmt.Sprintf(
				"%v, %s, %s: %s", t.Who, t.Level, describe(t), text)})
		}
	}
	slices.SortStableFunc(found, func(a, b Violation) int { return cmp.Compare(a.At, b.At) })
	return found
}

// version is the value of a key since a revision; "" means that the key does not exist.
type version struct {
	rev   int64
	value string
}

// store is the history of all keys.
type store struct {
	keys    map[string][]version // by revision
	byValue map[[2]string]int64  // the revision of each value
	events  []Commit             // by the time at which they arrived
}

func storeOf(h History) store {
	s := store{keys: map[string][]version{}, byValue: map[[2]string]int64{}}
	s.events = all(h, func(r Record) *Commit { return r.Commit })
	slices.SortFunc(s.events, func(a, b Commit) int { return cmp.Compare(a.Rev, b.Rev) })
	for _, c := range s.events {
		s.keys[c.Key] = append(s.keys[c.Key], version{c.Rev, c.Value})
		s.byValue[[2]string{c.Key, c.Value}] = c.Rev
	}
	slices.SortStableFunc(s.events, func(a, b Commit) int { return cmp.Compare(a.At, b.At) })
	return s
}

// at returns the version of a key at a revision, and the revision of the next version.
func (s store) at(key string, rev int64) (v version, until int64) {
	versions := s.keys[key]
	i := sort.Search(len(versions), func(i int) bool { return versions[i].rev > rev })
	if until = never; i < len(versions) {
		until = versions[i].rev
	}
	if i > 0 {
		v = versions[i-1]
	}
	return v, until
}

// known returns a revision that the store had before a moment.
func (s store) known(at time.Duration) int64 {
	i := sort.Search(len(s.events), func(i int) bool { return s.events[i].At >= at })
	rev := int64(0)
	for ; i > 0 && rev == 0; i-- {
		rev = s.events[i-1].Rev
	}
	return rev
}

// judge returns what is wrong with a transaction, or "".
func (s store) judge(t Txn) string {
	if len(t.Writes) == 0 {
		return s.judgeReads(t)
	}
	rev, text := s.commitOf(t)
	switch {
	case text != "":
		return text
	case rev == 0 || t.Level == ReadCommitted:
		return "" // nothing is known or promised
	}
	text = s.judgeAt(t, rev-1)
	if text != "" && deletesOnly(t) && s.judgeAt(t, rev) == "" {
		return "" // it deleted what did not exist, and has no revision of its own
	}
	return cmp.Or(text, s.judgeBlindWrites(t, rev))
}

// judgeBlindWrites returns which key a transaction at SerializableSnapshot has overwritten at the revision rev, although
// somebody had put it after the snapshot, or "".
func (s store) judgeBlindWrites(t Txn, rev int64) string {
	if t.Level != SerializableSnapshot || t.Snapshot == 0 {
		return ""
	}
	for _, key := range slices.Sorted(maps.Keys(t.Writes)) {
		if v, _ := s.at(key, rev-1); t.Writes[key] != "" && modified(v) > t.Snapshot {
			return fmt.Sprintf("%s was put at revision %d, after its snapshot and before its commit", key, v.rev)
		}
	}
	return ""
}

// judgeAt returns which read does not match the store at a revision, or "".
func (s store) judgeAt(t Txn, rev int64) string {
	for _, key := range slices.Sorted(maps.Keys(t.Reads)) {
		if v, _ := s.at(key, rev); v.value != t.Reads[key] {
			return fmt.Sprintf("at revision %d, before its commit, %s was %q", rev, key, v.value)
		}
	}
	for _, key := range slices.Sorted(maps.Keys(t.Revs)) {
		if v, _ := s.at(key, rev); modified(v) != t.Revs[key] {
			return fmt.Sprintf("at revision %d, before its commit, %s was of revision %d, not %d",
				rev, key, modified(v), t.Revs[key])
		}
	}
	return ""
}

// deletesOnly reports whether a transaction writes no value.
func deletesOnly(t Txn) bool {
	for _, value := range t.Writes {
		if value != "" {
			return false
		}
	}
	return true
}

// modified returns the revision that a reader sees, which is 0 if the key does not exist.
func modified(v version) int64 {
	if v.value == "" {
		return 0
	}
	return v.rev
}

// commitOf returns the revision at which a transaction was committed, 0 if it is unknown.
func (s store) commitOf(t Txn) (rev int64, text string) {
	rev = t.Rev
	keys := slices.Sorted(maps.Keys(t.Writes))
	for _, key := range keys {
		value := t.Writes[key]
		if value == "" {
			continue
		}
		switch at := s.byValue[[2]string{key, value}]; {
		case at == 0: // see checkCommits
		case rev == 0:
			rev = at
		case at != rev:
			return 0, fmt.Sprintf("%s was written at revision %d, not at %d", key, at, rev)
		}
	}
	for _, key := range keys {
		if v, _ := s.at(key, rev); rev != 0 && t.Writes[key] == "" && v.value != "" {
			return 0, fmt.Sprintf("committed at revision %d, at which %s was %q, not deleted", rev, key, v.value)
		}
	}
	return rev, ""
}

// judgeReads looks for a revision at which everything was as a transaction without writes has read it.
func (s store) judgeReads(t Txn) string {
	type read struct {
		key, what string
		fits      func(version) bool
	}
	var reads []read
	for _, key := range slices.Sorted(maps.Keys(t.Reads)) {
		value := t.Reads[key]
		reads = append(reads, read{key, fmt.Sprintf("%s=%q", key, value), func(v version) bool { return v.value == value }})
	}
	for _, key := range slices.Sorted(maps.Keys(t.Revs)) {
		rev := t.Revs[key]
		reads = append(reads, read{key, fmt.Sprintf("%s at %d", key, rev), func(v version) bool { return modified(v) == rev }})
	}
	oldest := s.known(t.Call)
	for rev, again := oldest, true; again; {
		again = false
		for _, r := range reads {
			if t.Level == ReadCommitted {
				rev = oldest
			}
			first := s.first(r.key, rev, r.fits)
			if first == never {
				return fmt.Sprintf("at no revision since %d was all of that true; the last one checked was %s", oldest, r.what)
			}
			again = again || first > rev && t.Level != ReadCommitted
			rev = first
		}
	}
	return ""
}

// first returns the first revision, from one on, at which a version of the key fits.
func (s store) first(key string, rev int64, fits func(version) bool) int64 {
	for rev != never {
		v, until := s.at(key, rev)
		if fits(v) {
			return rev
		}
		rev = until
	}
	return never
}
