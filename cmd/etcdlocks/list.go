package main

import (
	"context"
	"fmt"
	"strconv"
	"strings"

	"example.com/etcd/concurrency"
)

// directory is the result of -prefix.
type directory struct {
	Prefix string    `json:"prefix"`
	Locks  []summary `json:"locks"`
	Note   string    `json:"note,omitempty"`
}

// summary is a lock in a list. It omits the time left on leases, which costs a request for each.
type summary struct {
	Name    string   `json:"name"`
	Holders []holder `json:"holders"` // empty if a foreign key blocks the queue
	Waiters int      `json:"waiters"`
	// Undecided counts permits that hold or wait, depending on the unknown size of the semaphore.
	Undecided int `json:"undecided,omitempty"`
}

// holder identifies a [key] that owns.
type holder struct {
	Key   string `json:"key"`
	Token int64  `json:"token"`
	Kind  string `json:"kind"`
	Lease string `json:"lease"`
	Value string `json:"value,omitempty"`
}

func (k key) holder() holder { return holder{k.Key, k.Token, k.Kind, k.Lease, k.Value} }

// list prints the locks below a prefix.
func (c command) list(ctx context.Context) error {
	prefix := c.names[0]
	queues, err := concurrency.InspectPrefix(ctx, c.etcd.Client, prefix)
	if err != nil {
		return err
	}
	d := directory{Prefix: prefix, Locks: summarize(queues, c.permits)}
	if len(queues) == 0 {
		text := fmt.Sprintf("No lock whose name begins with %q is in use.\n", prefix)
		if d.Note, err = c.suggestPrefix(ctx, prefix); err != nil {
			return err
		}
		if d.Note != "" {
			text += d.Note + "\n"
		}
		return emit(c, d, text)
	}
	return emit(c, d, listing(d.Locks))
}

func summarize(queues []concurrency.Line, permits int) []summary {
	all := make([]summary, len(queues))
	for i, queue := range queues {
		s := summary{Name: queue.Name, Holders: []holder{}}
		for _, k := range newLock(queue, permits).Keys {
			switch {
			case k.MinPermits > 0:
				s.Undecided++
			case k.State == owns:
				s.Holders = append(s.Holders, k.holder())
			case k.State == waits:
				s.Waiters++
			}
		}
		all[i] = s
	}
	return all
}

// listing returns a table with a row for each holder.
func listing(locks []summary) string {
	var out strings.Builder
	w := newTable(&out)
	fmt.Fprintln(w, "NAME\tWAITERS\tKIND\tTOKEN\tLEASE\tVALUE")
	hint := ""
	for _, l := range locks {
		waiters := strconv.Itoa(l.Waiters)
		if l.Undecided > 0 {
			waiters += "-" + strconv.Itoa(l.Waiters+l.Undecided)
			hint = "etcd does not store the size of a semaphore. Use -permits to see all of its holders.\n"
		}
		if len(l.Holders) == 0 {
			fmt.Fprintf(w, "%s\t%s\t-\t-\t-\t(blocked by another key below this name)\n", printable(l.Name), waiters)
		}
		for _, h := range l.Holders {
			fmt.Fprintf(w, "%s\t%s\t%s\t%d\t%s\t%s\n", printable(l.Name), waiters, h.Kind, h.Token, h.Lease, printable(h.Value))
		}
	}
	w.Flush()
	return out.String() + hint
}
