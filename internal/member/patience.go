package member

import (
	"sync/atomic"
	"time"
)

const (
	// maxPatience bounds how long patience can hide a frozen member. Members that take longer are all probed.
	maxPatience = 4 * time.Second
	// After up to patienceLasts times the patience, one comparison has none, because the others may have recovered.
	patienceLasts = 10
)

// patience is how long the member in use may take for a probe before the others are probed too. The zero value is none.
//
// If all members are slow, a comparison costs up to eight requests and changes nothing. Those of many clients would keep an
// overload up, because a canceled read costs a member 40 to 80% of what a completed one does. A long rest
// would hide a member that freezes meanwhile. So the client keeps probing its own member, and spares the others while that
// one gets no worse.
type patience struct{ nanos atomic.Int64 }

func (p *patience) get() time.Duration { return time.Duration(p.nanos.Load()) }

// noteProbe records how long the member has taken in a comparison that changed nothing.
func (p *patience) noteProbe(took time.Duration) { p.nanos.Store(int64(min(2*took, maxPatience))) }

// noteResponse shortens the patience if the member has become quicker. It may miss a concurrent response.
func (p *patience) noteResponse(took time.Duration) {
	// The factor is larger than for a probe, because some requests need no round trip to the leader.
	if old, limit := p.nanos.Load(), int64(4*took); limit < old {
		p.nanos.CompareAndSwap(old, limit)
	}
}
