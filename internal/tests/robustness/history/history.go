// Package history records what participants of locks, elections and transactions did and when, and checks what was
// recorded. Times are those of one monotonic clock, counted from the beginning of the run.
//
// The checks must not report violations where there are none, so records err on the safe side. A hold begins after the lock
// was acquired, and ends when the participant last checked that it still owned the lock. A call begins before it is made
// and ends after its return. A key counts as deleted when the event arrives.
package history

import (
	"bufio"
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"time"
)

// The packages under test.
const (
	Here     = "here"
	Upstream = "upstream"
)

// Who is a participant.
type Who struct {
	Client  int    `json:"client"`
	Package string `json:"package"`
}

// String names the participant in a report.
func (w Who) String() string { return fmt.Sprintf("client %d (%s)", w.Client, w.Package) }

// Hold is the time for which a participant believed that it owned a lock or led.
type Hold struct {
	Who
	Name     string        `json:"name"`
	Kind     string        `json:"kind,omitempty"`     // those of one kind may own at the same time; "": it is exclusive
	Most     int           `json:"most,omitempty"`     // how many of the kind, 0: any number
	Token    int64         `json:"token"`              // create revision of its key
	Passed   int64         `json:"passed,omitempty"`   // 1 + Seq of a LocalMutex, whose goroutines share a token; 0: another lock
	Lease    int64         `json:"lease,omitempty"`    // of its session
	Rev      int64         `json:"rev,omitempty"`      // at which the ownership was proven, 0: unknown
	Start    time.Duration `json:"start"`              // it owned by then
	End      time.Duration `json:"end"`                // the last time at which it believed to own
	Deadline time.Duration `json:"deadline,omitempty"` // of its session by then, 0: unknown
}

// Life is the life of a key in a queue.
type Life struct {
	Name    string        `json:"name"`             // of the lock or election
	Kind    string        `json:"kind,omitempty"`   // see Hold
	Number  string        `json:"number,omitempty"` // of a key that a session has in addition to its first one
	Token   int64         `json:"token"`            // create revision
	Lease   int64         `json:"lease,omitempty"`
	Value   string        `json:"value,omitempty"`   // at its creation
	Created time.Duration `json:"created,omitempty"` // when the event arrived
	Deleted int64         `json:"deleted,omitempty"` // the revision, 0: the key exists
	Gone    time.Duration `json:"gone,omitempty"`    // when the event of the deletion arrived

	Updates []Update `json:"updates,omitempty"` // the oldest first

	Unknown bool `json:"unknown,omitempty"` // its session may not know of it: a proxy, a predecessor or the operator has put it
	Revived bool `json:"revived,omitempty"` // it began with a restore: the key had been deleted since the backup
	Undone  bool `json:"undone,omitempty"`  // it ended with a restore: the key was not in the backup
}

// Update is a put of a key that exists.
type Update struct {
	Value string        `json:"value"`
	Rev   int64         `json:"rev"`
	At    time.Duration `json:"at"` // when the event arrived
}

// Announcement is a value that the package claims to have stored for a leader, by a campaign or by Proclaim.
type Announcement struct {
	Who
	Name  string        `json:"name"`
	Token int64         `json:"token"`
	Value string        `json:"value"`
	At    time.Duration `json:"at"`
}

// Nested separates the name of a lock from the number of a lock below it.
const Nested = "/sub-"

// Ticket identifies a key. A token alone does not, because the keys of one request share it.
type Ticket struct {
	Name  string
	Token int64
}

// Queues returns the lives in each queue, the oldest first. The key of a nested lock is also in the
// queue of the outer lock, where it excludes all kinds. It keeps its own Name there.
func (h History) Queues() map[string][]Life {
	queues := map[string][]Life{}
	for _, life := range all(h, func(r Record) *Life { return r.Life }) {
		queues[life.Name] = append(queues[life.Name], life)
		if outer, _, nested := strings.Cut(life.Name, Nested); nested {
			life.Kind = ""
			queues[outer] = append(queues[outer], life)
		}
	}
	for _, lives := range queues {
		slices.SortStableFunc(lives, func(a, b Life) int { return cmp.Compare(a.Token, b.Token) })
	}
	return queues
}

// Held returns the set of tickets that somebody has held.
func (h History) Held() map[Ticket]bool {
	held := map[Ticket]bool{}
	for _, hold := range all(h, func(r Record) *Hold { return r.Hold }) {
		held[Ticket{hold.Name, hold.Token}] = true
	}
	return held
}

// LifeOf parses a key. Its first two parts are the name of the lock, or three if the lock is [Nested].
func LifeOf(key string) (life Life) {
	parts, n := strings.Split(key, "/"), 2+strings.Count(key, Nested)
	life.Name = strings.Join(parts[:n], "/")
	parts = parts[n:]
	if kind, ok := strings.CutPrefix(parts[0], "~"); ok {
		life.Kind, parts = kind, parts[1:]
	}
	if len(parts) > 1 {
		life.Number = parts[1]
	}
	return life
}

// Round is the beginning of a round of a double barrier. Participants up to the token Last are inside.
type Round struct {
	Name string        `json:"name"`
	Of   int           `json:"of"` // participants
	Last int64         `json:"last"`
	Rev  int64         `json:"rev"`
	At   time.Duration `json:"at"`
}

// Visit is a participant's part in a round of a double barrier, in revisions that the store had.
type Visit struct {
	Who
	Name  string        `json:"name"`
	Lease int64         `json:"lease"`         // of its session
	From  int64         `json:"from"`          // before it called Enter
	In    int64         `json:"in"`            // when Enter had returned
	Out   int64         `json:"out,omitempty"` // when Leave had returned, 0: it failed
	At    time.Duration `json:"at"`            // the end
}

// Loss is the deletion of a key, or the revocation of a lease, by another client than the owner. The owner notices it
// later, so the checks end its hold when the request was sent.
type Loss struct {
	Name  string        `json:"name,omitempty"` // of the lock, if Token is set
	Token int64         `json:"token,omitempty"`
	Lease int64         `json:"lease,omitempty"`
	At    time.Duration `json:"at"`
}

// Write is a write that the store carried out under the guard of a token.
type Write struct {
	Who
	Name  string        `json:"name"`
	Token int64         `json:"token"`
	Rev   int64         `json:"rev"`
	At    time.Duration `json:"at"`
}

// Sighting is a leader that an observer reported. It led at some revision from From to To.
type Sighting struct {
	Who
	Stream int64         `json:"stream,omitempty"` // the call that reported it, 0: a single read
	Name   string        `json:"name"`
	Lease  int64         `json:"lease,omitempty"` // of the session whose Leader has found nobody
	Token  int64         `json:"token"`           // 0: nobody led
	Value  string        `json:"value,omitempty"` // at the revision To
	From   int64         `json:"from"`
	To     int64         `json:"to"`
	At     time.Duration `json:"at"`
	Pause  time.Duration `json:"pause,omitempty"` // before the reader asked for the next one
}

// Txn is a transaction, or an attempt that has read and was not committed. A key that does not exist has the value "", so a
// deletion is a write of "".
type Txn struct {
	Who
	Level   string            `json:"level,omitempty"`
	Reads   map[string]string `json:"reads,omitempty"`
	Revs    map[string]int64  `json:"revs,omitempty"` // reads that returned only the revision
	Writes  map[string]string `json:"writes,omitempty"`
	Call    time.Duration     `json:"call"`
	Return  time.Duration     `json:"return"`
	Unknown bool              `json:"unknown,omitempty"` // it may have been committed
	Rev     int64             `json:"rev,omitempty"`     // of its answer, 0: there was none

	Snapshot int64 `json:"snapshot,omitempty"` // its first read was of no later revision; 0: unknown, or it has read nothing
}

// Commit is a change of a register. No value is written twice, except for "", which is a deletion.
type Commit struct {
	Key   string        `json:"key"`
	Value string        `json:"value"`
	Rev   int64         `json:"rev,omitempty"`
	At    time.Duration `json:"at"` // when the event arrived
}

// Beside is the operation in additional records of a call that uses several queues: one for each further name.
const Beside = "beside"

// Call is a call of the package.
type Call struct {
	Who
	Op     string        `json:"op"`
	Name   string        `json:"name,omitempty"`
	Lease  int64         `json:"lease,omitempty"` // of its session
	Call   time.Duration `json:"call"`
	Return time.Duration `json:"return"`
	Ended  time.Duration `json:"ended,omitempty"` // when its context had ended and its work had stopped, 0: after the call
	Due    time.Duration `json:"due,omitempty"`   // when it had to return even if its context lived, 0: never
	Error  string        `json:"error,omitempty"`
	Given  bool          `json:"given,omitempty"`  // the error was injected
	OwnKey bool          `json:"ownKey,omitempty"` // its handle doesn't share the key of its session
}

// Fault is something that was done to the servers or to the connections.
type Fault struct {
	What  string        `json:"what"`
	On    string        `json:"on,omitempty"`
	From  time.Duration `json:"from"`
	To    time.Duration `json:"to"`
	Error string        `json:"error,omitempty"`
}

// Record has exactly one field set.
type Record struct {
	Hold     *Hold     `json:"hold,omitempty"`
	Life     *Life     `json:"life,omitempty"`
	Round    *Round    `json:"round,omitempty"`
	Visit    *Visit    `json:"visit,omitempty"`
	Loss     *Loss     `json:"loss,omitempty"`
	Write    *Write    `json:"write,omitempty"`
	Sighting *Sighting `json:"sighting,omitempty"`
	Txn      *Txn      `json:"txn,omitempty"`
	Commit   *Commit   `json:"commit,omitempty"`
	Call     *Call     `json:"call,omitempty"`
	Fault    *Fault    `json:"fault,omitempty"`

	Announcement *Announcement `json:"announcement,omitempty"`
}

// History is what happened in one run, in no particular order.
type History []Record

// Encode writes the history with one JSON object per line.
func (h History) Encode(w io.Writer) error {
	out := bufio.NewWriter(w)
	enc := json.NewEncoder(out)
	for _, r := range h {
		if err := enc.Encode(r); err != nil {
			return err
		}
	}
	return out.Flush()
}

// Recorder collects a history. Its methods may be called from any goroutine.
type Recorder struct {
	start time.Time

	mu      sync.Mutex // guards the field below
	records History
}

// NewRecorderSince returns a recorder whose clock began at start.
func NewRecorderSince(start time.Time) *Recorder { return &Recorder{start: start} }

// Now returns the time since the beginning.
func (r *Recorder) Now() time.Duration { return time.Since(r.start) }

// When returns a time by the recorder's clock.
func (r *Recorder) When(t time.Time) time.Duration { return t.Sub(r.start) }

// Add adds a record.
func (r *Recorder) Add(record Record) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.records = append(r.records, record)
}

// History returns what was recorded so far.
func (r *Recorder) History() History {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.records[:len(r.records):len(r.records)]
}
