package etcdtest

import (
	"runtime/debug"

	"go.etcd.io/etcd/server/v3/storage/wal"
)

// Economize saves CPU time in a process that starts hundreds of short-lived servers. Call it in TestMain.
func Economize() {
	wal.SegmentSizeBytes = 128 << 10 // each server allocates two segments, and hardly uses one
	debug.SetGCPercent(400)
	debug.SetMemoryLimit(512 << 20)
}
