package watch

import (
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	v3 "go.etcd.io/etcd/client/v3"
)

// A Response is what a subscriber receives. Several may get the same header and events, so it must not change them.
type Response struct {
	Header *pb.ResponseHeader // nil unless a server has sent the response; its revision may be newer than the events
	Events []*v3.Event

	Created      bool
	Canceled     bool // the watch has a gap
	Contradicted bool // a fact given to [Watcher.Expect] is false; Canceled is set too
	Unverified   bool // the events may be those of another tenant's keys, so they are only a reason to read
}

// Missed reports whether a subscriber that knows the state at rev has to read its keys again. r is a response without
// events. The result is true if the watch reports a gap, began after rev, or began at an unknown revision. The revision is
// unknown if r comes from a gRPC proxy that already watches the key.
func (r Response) Missed(rev int64) bool {
	created := r.Header.GetRevision()
	return r.Canceled || created == 0 || created > rev
}

// HeaderAt returns a copy of the header with another revision.
func HeaderAt(h *pb.ResponseHeader, rev int64) *pb.ResponseHeader {
	return &pb.ResponseHeader{ClusterId: h.GetClusterId(), MemberId: h.GetMemberId(), Revision: rev, RaftTerm: h.GetRaftTerm()}
}
