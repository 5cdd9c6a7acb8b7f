package main

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
)

// lock is the queue of a lock or an election as it is printed.
type lock struct {
	Name     string `json:"name"`
	Revision int64  `json:"revision"` // of etcd, at which the queue was read
	Keys     []key  `json:"keys"`     // the oldest first

	// Note says what was found if the argument was not simply the name of a lock.
	Note string `json:"note,omitempty"`
	// Below lists the locks below a name that ends with a slash and has no keys itself.
	Below []summary `json:"below,omitempty"`
}

// key is a key in a queue.
type key struct {
	Key   string `json:"key"`
	Token int64  `json:"token"`
	State state  `json:"state"`
	Kind  string `json:"kind"` // as [concurrency.ParticipantKind]
	Value string `json:"value,omitempty"`
	Lease string `json:"lease,omitempty"` // in hexadecimal, as etcdctl takes it
	// Ahead is how many other keys have to be deleted before this one owns.
	Ahead int `json:"ahead,omitempty"`
	// MinPermits is the size that a semaphore needs for this permit to be owned. It is set if the size is
	// not known.
	MinPermits int `json:"min_permits,omitempty"`
	// Lock is the name of the nested lock to which a foreign key belongs.
	Lock string `json:"lock,omitempty"`

	TTLSeconds  int  `json:"ttl_seconds"` // of the lease; 0 if there is none, or if it has expired
	LeftSeconds int  `json:"left_seconds"`
	NotRenewed  bool `json:"not_renewed,omitempty"`

	since time.Time // when the key was first seen in this state
}

type state string

const (
	owns   state = "owns"
	waits  state = "waits"
	blocks state = "blocks" // the key is not in the queue
)

// newLock describes a queue. permits is the size of a semaphore, or 0 if it is not known.
func newLock(queue concurrency.Line, permits int) lock {
	l := lock{Name: queue.Name, Revision: queue.Revision, Keys: []key{}}
	onlyPermits := true // so far
	for _, p := range queue.Participants {
		k := key{
			Key: p.Key, Token: p.Rev, State: waits, Kind: string(p.Kind), Value: p.Value, Ahead: p.Ahead,
			Lock: nestedLock(queue.Name, p), TTLSeconds: int(p.TTL.Seconds()), LeftSeconds: int(p.Left.Seconds()),
			// A session renews its lease when two thirds are left. The time left is rounded down.
			NotRenewed: p.TTL > 0 && p.Left+time.Second < p.TTL/2,
		}
		if p.Lease != clientv3.NoLease {
			k.Lease = leaseID(p.Lease)
		}
		onlyPermits = onlyPermits && p.Kind == concurrency.KindPermit
		switch {
		case p.Kind == concurrency.KindForeign:
			k.State, k.Ahead = blocks, 0
		case p.Owns:
			k.State = owns
		case onlyPermits && permits == 0:
			k.State, k.MinPermits, k.Ahead = owns, p.Ahead+1, 0
		case onlyPermits && p.Ahead < permits:
			k.State, k.Ahead = owns, 0
		case onlyPermits:
			k.Ahead -= permits - 1
		}
		l.Keys = append(l.Keys, k)
	}
	return l
}

// nestedLock returns the name of the lock to which the key belongs, if that name begins with the name of the
// queue and a slash. Otherwise it returns "".
func nestedLock(queue string, p concurrency.Participant) string {
	if p.Kind != concurrency.KindForeign || p.Lease == clientv3.NoLease {
		return ""
	}
	name, found := lockOf(p.Key, leaseID(p.Lease))
	if !found || !strings.HasPrefix(name, queue+"/") {
		return ""
	}
	return name
}

// lockOf returns the name of the lock in a key that ends with the lease, or with the lease and a number.
func lockOf(key, lease string) (name string, found bool) {
	if name, found = strings.CutSuffix(key, "/"+lease); found {
		return name, true
	}
	name, _, found = strings.Cut(key, "/"+lease+"/")
	return strings.TrimSuffix(strings.TrimSuffix(name, "/~r"), "/~p"), found
}

func leaseID(id clientv3.LeaseID) string { return strconv.FormatInt(int64(id), 16) }

func (k key) standing() string {
	switch {
	case k.MinPermits > 0:
		return fmt.Sprintf("owns if size >= %d", k.MinPermits)
	case k.State == waits:
		return fmt.Sprintf("%d ahead", k.Ahead)
	}
	return string(k.State)
}

func (k key) left() string {
	switch {
	case k.Lease == "":
		return "until deleted"
	case k.TTLSeconds == 0:
		return "expired"
	}
	text := fmt.Sprintf("%ds of %ds", k.LeftSeconds, k.TTLSeconds)
	if k.NotRenewed {
		text += ", not renewed"
	}
	return text
}

// text is the value of the key. If nothing else tells what the key is, its name is added.
func (k key) text(name string) string {
	if k.State == blocks && k.Lock == "" {
		return printable(strings.TrimPrefix(k.Key, name) + " = " + abbreviate(k.Value))
	}
	return printable(k.Value)
}
