package cluster

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"path"
	"slices"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/stats"
)

// traffic records what all clients send and receive. Every run does that, because a seed plays another run as soon as anything
// is added to it.
type traffic struct {
	began time.Time

	mu     sync.Mutex // guards the fields below, and the last member of each tap
	calls  int
	events []event
}

// An event is one line of the record.
type event struct {
	at      time.Duration
	client  string
	call    call
	what    string
	subject string
}

// A call is a request or a stream.
type call struct {
	number int
	method string
	member int // -1 until it has been sent
	stream bool
}

// A tap is the [stats.Handler] of one client. It doesn't see the probes of the failover options.
type tap struct {
	*traffic
	client string
	conns  *connections
	last   int // the member of its latest request, or -1
}

type callKey struct{}

// TagRPC implements [stats.Handler].
func (t *tap) TagRPC(ctx context.Context, info *stats.RPCTagInfo) context.Context {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.calls++
	return context.WithValue(ctx, callKey{}, &call{number: t.calls, method: path.Base(info.FullMethodName), member: -1})
}

// HandleRPC implements [stats.Handler].
func (t *tap) HandleRPC(ctx context.Context, s stats.RPCStats) {
	c := ctx.Value(callKey{}).(*call)
	t.mu.Lock()
	defer t.mu.Unlock()
	add := func(what, subject string) {
		t.events = append(t.events, event{time.Since(t.began), t.client, *c, what, subject})
	}

	switch s := s.(type) {
	case *stats.Begin:
		c.stream = s.IsServerStream
	case *stats.OutHeader:
		c.member = slices.Index(t.conns.endpoints(), "http://"+s.RemoteAddr.String())
		if t.conns.Failover && t.last >= 0 && t.last != c.member {
			add("follows a move", fmt.Sprint("from member ", t.last))
		}
		t.last = c.member
	case *stats.OutPayload:
		add("sent", subjectOf(s.Payload))
	case *stats.InPayload:
		if c.stream {
			add("received", subjectOf(s.Payload))
		}
	case *stats.End:
		if s.Error != nil {
			add("failed", s.Error.Error())
		} else {
			add("done", "")
		}
	}
}

// TagConn implements [stats.Handler].
func (*tap) TagConn(ctx context.Context, _ *stats.ConnTagInfo) context.Context { return ctx }

// HandleConn implements [stats.Handler].
func (*tap) HandleConn(context.Context, stats.ConnStats) {}

// subjectOf returns the keys or the lease that a message is about.
func subjectOf(message any) string {
	switch m := message.(type) {
	case *pb.TxnRequest:
		return describeTxn(m)
	case *pb.WatchRequest:
		if create := m.GetCreateRequest(); create != nil {
			return fmt.Sprintf("watch %q from revision %d", create.Key, create.StartRevision)
		}
	case *pb.WatchResponse:
		return fmt.Sprintf("watch %d: %d events at revision %d %s", m.WatchId, len(m.Events), m.Header.GetRevision(), m.CancelReason)
	case interface{ GetKey() []byte }:
		return fmt.Sprintf("%q", m.GetKey())
	case interface{ GetID() int64 }:
		return fmt.Sprintf("lease %x", m.GetID())
	}
	return ""
}

func describeTxn(txn *pb.TxnRequest) (text string) {
	for _, op := range txn.Success {
		switch op := op.Request.(type) {
		case *pb.RequestOp_RequestRange:
			text += fmt.Sprintf("read %q ", op.RequestRange.Key)
		case *pb.RequestOp_RequestPut:
			text += fmt.Sprintf("put %q ", op.RequestPut.Key)
		case *pb.RequestOp_RequestDeleteRange:
			text += fmt.Sprintf("delete %q ", op.RequestDeleteRange.Key)
		}
	}
	return text
}

// write writes the events so far, with their times in seconds.
func (t *traffic) write(to io.Writer) error {
	t.mu.Lock()
	defer t.mu.Unlock()

	out := bufio.NewWriter(to)
	for _, e := range t.events {
		member := "no member"
		if e.call.member >= 0 {
			member = fmt.Sprint("member ", e.call.member)
		}
		fmt.Fprintf(out, "%11.6f %s, %s: %s #%d %s %s\n", e.at.Seconds(), e.client, member, e.call.method, e.call.number, e.what, e.subject)
	}
	return out.Flush()
}
