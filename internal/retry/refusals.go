package retry

import (
	"errors"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// This file has the errors with which etcd 3.4 to 3.7 turns a write down before it reaches the Raft log, and for a reason
// that lies with the member. Such a write may be sent again, so a wrong entry applies a commit twice.
//
// These do not belong here:
//
//   - "raft: stopped", ErrStopped and all timeouts can also follow the proposal.
//   - ErrTooManyRequests precedes it, see [Answered], but another request would add to the overload.
//
// Only the texts are the same in all versions. The codes differ, so etcd's client may not recognize an older server's.
const (
	// newUnaryInterceptor in server/etcdserver/api/v3rpc/interceptor.go returns these two without calling the handler.
	learnerText    = "etcdserver: rpc not supported for learner"
	notCapableText = "etcdserver: not capable"

	// Raft returns this from stepLeader, stepFollower and stepCandidate in raft.go, instead of appending or forwarding
	// the entry. processInternalRaftRequestOnce in server/etcdserver/v3_server.go passes it on, and proposes only once.
	// A leader does so while it hands over. It also drops the writes that followers forward then, but those time out.
	droppedText = "raft proposal dropped"
)

// refusedForNow reports whether a member has done nothing with a request that another would serve, or itself a moment
// later. That leaves out the lack of a leader, which may last.
func refusedForNow(err error) bool {
	switch rpctypes.ErrorDesc(err) {
	case learnerText, notCapableText, droppedText:
		return true
	}
	return false
}

// refusedUnseen is [refusedForNow] including the lack of a leader. newUnaryInterceptor reports that too, to a request that
// requires one.
func refusedUnseen(err error) bool { return errors.Is(err, rpctypes.ErrNoLeader) || refusedForNow(err) }
