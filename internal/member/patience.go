package member

import (
	"sync/atomic"
	"time"
)

// maxPatience bounds how long patience can hide a quick member. Members that take longer are all probed.
const maxPatience = 2 * time.Second

// patience is how long the member in use may take for a probe before all others are probed, and not just one. The zero
// value is none.
//
// If all members are slow, a comparison costs up to eight requests and changes nothing. Those of many clients would keep an
// overload up, because a canceled read costs a member 40 to 80% of what a completed one does. A long rest, or
// sparing all the others, would hide a member that freezes meanwhile for long enough to lose a session.
type patience struct{ nanos atomic.Int64 }

func (p *patience) get() time.Duration { return time.Duration(p.nanos.Load()) }

// noteProbe records how long the member has taken in a comparison that changed nothing.
func (p *patience) noteProbe(took time.Duration) { p.nanos.Store(int64(min(took, maxPatience))) }

// noteResponse shortens the patience if the member has become quicker. It may miss a concurrent response.
func (p *patience) noteResponse(took time.Duration) {
	// A probe may take twice as long, because some requests need no round trip to the leader.
	if old, limit := p.nanos.Load(), int64(2*took); limit < old {
		p.nanos.CompareAndSwap(old, limit)
	}
}
