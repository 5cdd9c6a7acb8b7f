package twins

import (
	"context"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/tests/library"
)

// A supply offers the session or lease of a process to any number of calls. It offers none between the end of one and the
// opening of the next.
type supply[T any] chan T

func (s supply[T]) current(ctx context.Context) (value T, err error) {
	select {
	case value = <-s:
		return value, nil
	case <-ctx.Done():
		return value, ctx.Err()
	}
}

func (s supply[T]) offer(value T, ended <-chan struct{}) {
	for {
		select {
		case s <- value:
		case <-ended:
			return
		}
	}
}

// keep calls openAndOffer again and again while p lives, with a second of virtual time after each failure.
func keep[T any](p *process, openAndOffer func(supply[T]) error) supply[T] {
	s := make(supply[T])
	p.tasks.Go(func() {
		for p.life.Err() == nil {
			if openAndOffer(s) != nil {
				time.Sleep(time.Second)
			}
		}
	})
	return s
}

func keepSession(p *process) supply[library.Session] {
	return keep(p, func(sessions supply[library.Session]) error {
		s, err := p.lib.Open(p.client, library.SessionOptions{TTL: ttlSeconds})
		if err != nil {
			return err
		}
		sessions.offer(s, s.Done())
		p.tasks.Go(func() { s.Close() }) // which may take a TTL
		return nil
	})
}

func keepLease(p *process) supply[clientv3.LeaseID] {
	return keep(p, func(leases supply[clientv3.LeaseID]) error {
		lease, err := p.client.Grant(p.life, int64(ttlSeconds))
		if err != nil {
			return err
		}
		renewals, err := p.client.KeepAlive(p.life, lease.ID)
		if err != nil {
			return err
		}

		ended := make(chan struct{})
		p.tasks.Go(func() { leases.offer(lease.ID, ended) })
		for range renewals {
		}
		close(ended)
		return nil
	})
}
