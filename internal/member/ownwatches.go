package member

import "sync/atomic"

const (
	// freeWatches is how many watches may always switch to a new connection, even if the client sends no requests.
	freeWatches = 16
	// Beyond freeWatches, one more watch may switch for every requestsPerWatch requests that the client has sent.
	requestsPerWatch = 10
)

// ownWatches are the streams with the library's own watches. The zero value is ready for use.
//
// When these streams are broken off, they reopen on the connection in use, and each waiter reads its keys again. That can
// start a loop. A proxy may send a GOAWAY after a number of requests, as nginx does after 1,000. If the streams switched
// to each new connection, the waiters' reads would reach that number and cause the next GOAWAY. So the streams switch
// only if those reads are a small part of all requests, see [ownWatches.paidFor]. A pause between two switches would not
// end the loop, because the reads can take longer than any pause.
//
// If paidFor is false when a GOAWAY comes, the streams stay on the old connection until the client moves, or until paidFor
// is true at a later GOAWAY. The old connection accepts no probes, so if it falls silent, only an audit, a new watch or
// DialKeepAliveTime notices. The streams also delay a server's graceful stop until its timeout.
//
// Up to [freeWatches] watches always switch. So a proxy has to allow well over that many requests on a connection, or
// the waiters' reads cause one GOAWAY after another.
type ownWatches struct {
	streams  group
	moved    atomic.Int64 // how many watches the last breakOff has interrupted
	requests atomic.Int64 // how many requests the client has sent since the last breakOff
}

// breakOff cancels the streams, so that they reopen on the connection in use. Each stream then adds the number of its
// watches to w.moved, see [selector.route].
func (w *ownWatches) breakOff() {
	w.forgetCost()
	w.streams.breakOff()
}

// paidFor reports whether the streams may switch connections after a GOAWAY. The last breakOff cost a read for each watch
// that it interrupted. The streams may switch if those reads are few compared with the requests sent since then.
func (w *ownWatches) paidFor() bool {
	return w.moved.Load() <= freeWatches+w.requests.Load()/requestsPerWatch
}

// forgetCost resets the counters that limit how often the streams switch connections. They may then switch at the next
// GOAWAY, however many watches the last switch has interrupted; see [ownWatches.paidFor].
func (w *ownWatches) forgetCost() {
	w.moved.Store(0)
	w.requests.Store(0)
}
