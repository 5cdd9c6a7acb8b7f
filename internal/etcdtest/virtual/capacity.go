package virtual

import (
	"context"
	"sync/atomic"
	"time"
)

// capacity limits how many requests a server handles per second.
type capacity struct {
	cost    atomic.Int64  // nanoseconds per request; 0 if there is no limit
	backlog atomic.Int64  // requests in admit
	turn    chan struct{} // full while a request is being handled
}

// SetCapacity limits the server to perSecond requests per second. Zero removes the limit.
//
// Requests are handled in the order of their arrival, even if the caller has given up meanwhile,
// like proposals in Raft's log. Messages on streams are not limited.
func (s *Server) SetCapacity(perSecond int) {
	var cost time.Duration
	if perSecond > 0 {
		cost = time.Second / time.Duration(perSecond)
	}
	s.capacity.cost.Store(int64(cost))
}

// Backlog returns the number of requests that are waiting because of [Server.SetCapacity].
func (s *Server) Backlog() int { return int(s.capacity.backlog.Load()) }

// admit waits for a request's turn. It returns false if the server's context is canceled.
func (c *capacity) admit(ctx context.Context) bool {
	if c.cost.Load() == 0 {
		return true
	}
	c.backlog.Add(1)
	defer c.backlog.Add(-1)
	c.turn <- struct{}{}
	defer func() { <-c.turn }()
	select {
	case <-time.After(time.Duration(c.cost.Load())):
		return true
	case <-ctx.Done():
		return false
	}
}
