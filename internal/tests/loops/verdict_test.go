package loops

import (
	"fmt"
	"time"
)

// An outcome is what the users of a service have suffered in one run.
type outcome struct {
	noLeader   time.Duration // from the end of the fault to the end of the recovery
	twoLeaders time.Duration // from the start to the end of the recovery
	stranded   bool          // nobody leads after the recovery, or after a later crash of a leader
}

// A pair has the outcomes of one shape in one run.
type pair struct{ upstream, here outcome }

const (
	// slack is by how much a time may exceed upstream's. It covers one pause of a loop, and the half second between two of
	// etcd's checks for expired leases.
	slack = 2 * time.Second
	// renewalSlack is the longest time between two renewals with either package.
	renewalSlack = ttl/3 + 500*time.Millisecond
)

// worse reports whether this package has done worse than upstream.
func (p pair) worse() bool {
	// If a leader works on while it is cut off, the overlap begins a TTL after its last renewal. The packages renew at different
	// instants, so either may be up to a renewal ahead.
	overlapSlack := slack
	if p.upstream.twoLeaders > slack {
		overlapSlack += renewalSlack
	}

	return p.here.noLeader > p.upstream.noLeader+slack ||
		p.here.twoLeaders > p.upstream.twoLeaders+overlapSlack ||
		p.here.stranded && !p.upstream.stranded
}

func (o outcome) String() string {
	text := fmt.Sprintf("%.1f s without a leader, %.1f s with two", o.noLeader.Seconds(), o.twoLeaders.Seconds())
	if o.stranded {
		text += ", no successor"
	}
	return text
}
