package member

import "sync/atomic"

const (
	// freeWatches is how many watches may follow each new connection, however few requests the client sends.
	freeWatches = 16
	// requestsPerWatch is how many requests pay for the move of each further one.
	requestsPerWatch = 10
)

// ownWatches are the streams with the library's own watches. The zero value is ready for use.
//
// When they are broken off, each waiter reads its keys again. A proxy may send a GOAWAY after a number of requests,
// as nginx does after 1,000. If the waits followed each new connection, their reads would use it up and cause the
// next GOAWAY. So they follow only while those reads are a small part of all requests. A pause between two moves
// would not do, because the reads can take longer than any pause.
//
// While [ownWatches.paidFor] is false, the streams stay on the old connection, which no probe can use. If it falls silent,
// only an audit, a new watch or DialKeepAliveTime notices that. They also delay a server's graceful stop until its timeout.
//
// Up to [freeWatches] watches always follow. So a proxy has to allow well over that many requests on a connection, or
// their reads cause one GOAWAY after another.
type ownWatches struct {
	streams  group
	moved    atomic.Int64 // the watches that the last breakOff has hit
	requests atomic.Int64 // of the client since then
}

// breakOff makes the streams move. Each then adds its watches to w.moved, see [selector.route].
func (w *ownWatches) breakOff() {
	w.forgetCost()
	w.streams.breakOff()
}

// paidFor reports whether the cost of the last move is small beside the requests since then.
func (w *ownWatches) paidFor() bool {
	return w.moved.Load() <= freeWatches+w.requests.Load()/requestsPerWatch
}

// forgetCost lets the streams follow the next connection, whatever their last move has cost.
func (w *ownWatches) forgetCost() {
	w.moved.Store(0)
	w.requests.Store(0)
}
