package virtual

import (
	"math"
	_ "unsafe" // for go:linkname

	_ "go.etcd.io/etcd/server/v3/storage/mvcc" // has the variables
)

// A server serves the watches that begin in the past in passes. If a pass leaves some of them behind,
// the time that it took becomes the interval of a ticker (syncWatchersLoop in
// server/storage/mvcc/watchable_store.go). In virtual time that is zero, which panics. So these limits
// of a pass are raised, for all servers of the process.

//go:linkname maxWatchersPerSync go.etcd.io/etcd/server/v3/storage/mvcc.maxWatchersPerSync
var maxWatchersPerSync int

//go:linkname watchBatchMaxRevs go.etcd.io/etcd/server/v3/storage/mvcc.watchBatchMaxRevs
var watchBatchMaxRevs int

// chanBufLen is how many watches of a stream one pass can tell that their revision was compacted. A
// [Network] without latency creates about 1,000 on a stream between two passes.
//
//go:linkname chanBufLen go.etcd.io/etcd/server/v3/storage/mvcc.chanBufLen
var chanBufLen int

func init() { maxWatchersPerSync, watchBatchMaxRevs, chanBufLen = math.MaxInt, math.MaxInt, 2048 }
