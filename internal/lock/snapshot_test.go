package lock

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	v3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/watch"
)

var histories = flag.Int("histories", 5_000, "random histories of a line that TestSnapshot plays")

// A snapshot that a watch follows says what a read of the same revision would say, whatever happens
// in the queue: tickets come, leave together or alone, and come back under the same name; the
// watch begins late or early, lags, breaks, and delivers the same events again.
func TestSnapshot(t *testing.T) {
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	random := rand.New(rand.NewPCG(seed, 0))
	turns, losses := 0, 0
	for range *histories {
		h := &lineHistory{tb: t, Rand: random, stands: map[string]int64{}}
		if random.IntN(3) == 0 {
			h.rule = Permits(1 + random.IntN(4))
		}
		switch h.play() {
		case "turn":
			turns++
		case "gone":
			losses++
		}
	}
	require.Greater(t, turns, *histories/10)
	require.Greater(t, losses, *histories/10)
}

// A kept watch can report the release of a rival that has locked again since, with the same key.
func TestSnapshot_IgnoresTheDeletionOfAnEarlierTicket(t *testing.T) {
	s := snapshot{
		prefix: "line/", mine: Ticket{"line/mine", 7}, ahead: []Ticket{{"line/rival", 6}},
		complete: true, header: &pb.ResponseHeader{Revision: 7},
	}
	deletionAt := func(rev int64) watch.Response {
		kv := &mvccpb.KeyValue{Key: []byte("line/rival"), ModRevision: rev}
		return watch.Response{Header: &pb.ResponseHeader{Revision: rev}, Events: []*v3.Event{{Type: v3.EventTypeDelete, Kv: kv}}}
	}

	s.apply(deletionAt(5))
	require.False(t, s.owns())
	s.apply(deletionAt(8))
	require.True(t, s.owns())
}

// lineHistory is a line in a store, and one waiter with a watch of it.
type lineHistory struct {
	tb testing.TB
	*rand.Rand
	rule      Rule
	rev       int64
	stands    map[string]int64 // create revision by key
	deletions []lineDeletion   // all that there were, in their order

	snapshot snapshot
	told     int64 // the watch has delivered all up to this revision

	follows bool // the watch is of the whole queue, and not of two keys
}

type lineDeletion struct {
	Ticket
	rev int64 // at which it was deleted
}

// play goes on until the waiter knows its end.
func (h *lineHistory) play() string {
	mine := "line/" + h.rule.Kind + "mine"
	names := h.IntN(2 * maxKnown)
	name := func() string {
		n := h.IntN(names + 1)
		if n%7 == 0 {
			return fmt.Sprintf("line/%d", n) // of another kind
		}
		return fmt.Sprintf("line/%s%d", h.rule.Kind, n)
	}
	for range names + h.IntN(4) {
		h.put(name())
	}
	h.put(mine)
	for range h.IntN(4) {
		h.put(name())
	}
	me := Ticket{mine, h.stands[mine]}
	if !h.look(me) || h.snapshot.owns() {
		return ""
	}
	h.follows = h.snapshot.near()
	created := h.watch()
	for {
		switch h.IntN(8) {
		case 0:
			h.put(name())
		case 1:
			h.rev++ // something elsewhere
		case 2, 3:
			h.remove(name())
		case 4:
			h.remove(name(), name(), name())
		case 5:
			if h.IntN(names+2) == 0 {
				h.remove(mine, name())
			}
		case 6:
			h.put(mine) // which is another ticket if mine is gone
		default:
			if h.IntN(10) == 0 {
				created = h.watch() // it broke
			}
			resp := h.response(created)
			created = false
			var gone, stale bool
			if h.follows {
				gone, stale = h.snapshot.apply(resp)
			} else if stale = resp.Missed(h.snapshot.header.Revision); stale && len(resp.Events) > 0 {
				h.follows, created = true, h.watch() // which calls for a read
				continue
			}
			if h.follows && resp.Created && h.told != h.snapshot.header.Revision {
				require.True(h.tb, stale, "the watch began at another revision than that of the last read")
			}
			if gone {
				require.NotEqual(h.tb, me.Rev, h.standing(h.told)[mine])
				return "gone"
			}
			if stale && !h.look(me) {
				return "gone"
			}
			if h.snapshot.owns() {
				h.owns(me)
				return "turn"
			}
			switch {
			case !stale && h.follows && h.snapshot.near() && h.snapshot.complete:
				h.agrees(me)
			case stale && (!h.follows || !h.snapshot.near()):
				h.follows, created = h.snapshot.near(), h.watch()
			}
		}
	}
}

func (h *lineHistory) put(key string) {
	if h.rev++; h.stands[key] == 0 {
		h.stands[key] = h.rev
	}
}

func (h *lineHistory) remove(keys ...string) {
	h.rev++
	for _, key := range keys {
		if created := h.stands[key]; created != 0 {
			delete(h.stands, key)
			h.deletions = append(h.deletions, lineDeletion{Ticket{key, created}, h.rev})
		}
	}
}

// look reads the queue. It reports whether mine exists.
func (h *lineHistory) look(me Ticket) (stands bool) {
	var kvs []*mvccpb.KeyValue
	for key, created := range h.stands {
		if created <= me.Rev {
			kvs = append(kvs, &mvccpb.KeyValue{Key: []byte(key), CreateRevision: created})
		}
	}
	slices.SortFunc(kvs, func(a, b *mvccpb.KeyValue) int { return int(b.CreateRevision - a.CreateRevision) })
	parts := h.rule.relevant("line/", 1)
	kvs = kvs[:min(len(kvs), parts[0].newest)]
	h.snapshot = snapshot{rule: h.rule, prefix: "line/", mine: me, header: &pb.ResponseHeader{Revision: h.rev}}
	if stands = me.among(kvs); stands {
		h.snapshot.add(parts, [][]*mvccpb.KeyValue{kvs})
	}
	return stands
}

// watch begins a watch with the present of a member that may lag. A kept one has begun at any
// time before.
func (h *lineHistory) watch() (created bool) {
	h.told = h.rev - min(h.rev, int64(h.IntN(4)))
	return true
}

// response is what the watch delivers next: that it has begun, or some more of what happened.
func (h *lineHistory) response(created bool) watch.Response {
	if created {
		switch h.IntN(10) {
		case 0:
			return watch.Response{Canceled: true}
		case 1: // kept from before: what it said when it began was for another wait
			h.told = min(h.told, h.snapshot.header.Revision)
		default:
			return watch.Response{Header: &pb.ResponseHeader{Revision: h.told}, Created: true}
		}
	}
	until := h.told + int64(h.IntN(int(h.rev-h.told)+1))
	resp := watch.Response{Header: &pb.ResponseHeader{Revision: until}}
	for _, d := range h.deletions {
		// Farther back two keys are watched.
		watched := h.follows || d.Key == h.snapshot.mine.Key || d.Key == h.snapshot.toWatch().Key
		if h.told < d.rev && d.rev <= until && watched {
			resp.Events = append(resp.Events, &v3.Event{
				Type: v3.EventTypeDelete, Kv: &mvccpb.KeyValue{Key: []byte(d.Key), ModRevision: d.rev},
			})
		}
	}
	h.told = until
	return resp
}

// standing returns the tickets that existed at a revision.
func (h *lineHistory) standing(rev int64) map[string]int64 {
	stood := map[string]int64{}
	for key, created := range h.stands {
		if created <= rev {
			stood[key] = created
		}
	}
	for _, d := range h.deletions {
		if d.Ticket.Rev <= rev && rev < d.rev {
			stood[d.Key] = d.Ticket.Rev
		}
	}
	return stood
}

// owns checks that the ticket owned at the revision of the snapshot.
func (h *lineHistory) owns(me Ticket) {
	stood := h.standing(h.snapshot.header.Revision)
	require.Equal(h.tb, me.Rev, stood[me.Key])
	room := max(h.rule.Limit, 1) - 1
	for key, created := range stood {
		if created < me.Rev {
			require.True(h.tb, h.rule.Kind != "" && strings.HasPrefix(key, "line/"+h.rule.Kind), "%s is ahead", key)
			room--
		}
	}
	require.GreaterOrEqual(h.tb, room, 0, "so many are ahead")
}

// agrees checks that the snapshot has the tickets ahead at the revision that the watch has reached.
func (h *lineHistory) agrees(me Ticket) {
	if h.told < h.snapshot.header.Revision {
		return // the snapshot was read later
	}
	var ahead []Ticket
	for key, created := range h.standing(h.told) {
		if created < me.Rev {
			ahead = append(ahead, Ticket{key, created})
		}
	}
	require.ElementsMatch(h.tb, ahead, h.snapshot.ahead)
}
