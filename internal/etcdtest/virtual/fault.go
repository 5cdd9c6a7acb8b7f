package virtual

import (
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Longest is how long what a fault began may last: a stall, a silence, or a message under way.
const Longest = 20 * time.Second

// refusing is how long the server may go on to refuse.
const refusing = time.Minute

// slowest is what a slow server may take longer for one call.
const slowest = 2 * time.Second

// on is what a fault can apply to.
type on int

const (
	unary     on = 1 << iota // a call with one answer
	opening                  // the first message of a stream
	sending                  // a message of a stream to the server
	receiving                // a message of a stream to the client
)

// passage is what the faults decide about a message.
type passage struct {
	kind   Kind
	call   int
	on     on
	link   int
	stream *stream // nil if unary

	up, down time.Duration // what the ways take longer
	lost     bool          // the request never arrives
	mute     bool          // the answer never comes
	refused  error         // the server's answer, instead of carrying the call out
	instead  error         // what comes in the place of the answer
	told     error         // what the caller is told while the request is under way
}

// delay makes the request late. If several faults do, the latest counts, because none of them
// promises more than its time.
func (p *passage) delay(d time.Duration) { p.up = max(p.up, d) }

// Fault is a row of the table of faults: what may happen to a call, or to a message of a
// stream.
type Fault struct {
	Name string

	on    on
	apply func(n *Network, p *passage) // called with the network's mu held
}

// Table lists all faults. A stream is a reliable one: it never loses a message and goes on, it
// falls silent or breaks.
func Table() []Fault { return slices.Clone(table) }

// table is in the order in which faults are drawn, and applied to one message.
var table = slices.Concat([]Fault{
	{ // A request never arrives, and the caller gets no answer.
		"request-lost", unary, func(_ *Network, p *passage) { p.lost = true },
	},
	{ // A request never arrives, and the call fails because its connection broke.
		"request-cut", unary, func(_ *Network, p *passage) { p.lost, p.told = true, errCut },
	},
	{ // A request arrives up to 20 s late.
		"request-late", unary, func(n *Network, p *passage) { p.delay(n.upTo(0, Longest)) },
	},
	{ // The call fails because its connection broke, and the request arrives up to 20 s later.
		"request-stray", unary, func(n *Network, p *passage) { p.told = errCut; p.delay(n.upTo(0, Longest)) },
	},
	{ // A call is carried out, and the caller gets no answer.
		"answer-lost", unary, func(_ *Network, p *passage) { p.mute = true },
	},
	{ // A call is carried out, and fails because its connection broke.
		"answer-cut", unary, func(_ *Network, p *passage) { p.instead = errCut },
	},
	{ // A call is carried out, and the server reports its own timeout, as when it applies a proposal late.
		"answer-timeout", unary, func(_ *Network, p *passage) { p.instead = rpctypes.ErrGRPCTimeout },
	},
	{ // A call is carried out, and its answer comes up to 20 s late.
		"answer-late", unary, func(n *Network, p *passage) { p.down += n.upTo(0, Longest) },
	},
	{ // Nothing gets through for up to 20 s; then everything does, in order.
		"stall", unary | sending, func(n *Network, _ *passage) { n.stalled = time.Now().Add(n.upTo(0, Longest)) },
	},
	{ // The link of the call is silent for up to 20 s and then delivers.
		"silent-link", unary | sending, func(n *Network, p *passage) { n.silence(p.link, n.upTo(0, Longest), false) },
	},
	{ // The link of the call is silent for up to 20 s and then breaks.
		"dying-link", unary | sending, func(n *Network, p *passage) { n.silence(p.link, n.upTo(0, Longest), true) },
	},
	{ // The server takes up to 2 s longer for each call of every client, for up to 20 s.
		"slow-server", unary | sending, func(n *Network, _ *passage) { n.bubble.slow(n.upTo(0, Longest)) },
	},
	{ // Calls are refused with one code for up to a minute.
		"refusing", unary | opening, func(n *Network, p *passage) {
			err := refusals[n.rng.IntN(len(refusals))].err
			n.refusal = refusal{err, time.Now().Add(n.upTo(0, refusing))}
			p.refused = err
		},
	},
	{ // The stream breaks within 20 s.
		"stream-cut", sending, func(n *Network, p *passage) {
			time.AfterFunc(n.upTo(0, Longest), func() { p.stream.end(errCut) })
		},
	},
	{ // Within 20 s the stream stops delivering anything, without an error.
		"stream-dead", sending, func(n *Network, p *passage) { time.AfterFunc(n.upTo(0, Longest), p.stream.die) },
	},
	{ // A message of a stream arrives up to 20 s late, and delays those behind it.
		"message-late", sending | receiving, func(n *Network, p *passage) { p.up += n.upTo(0, Longest) },
	},
}, refusedRows())

// refusals are what a server, or what stands before it, says no with.
var refusals = []struct {
	name string
	err  error
}{
	{"Canceled", status.Error(codes.Canceled, "context canceled")},
	{"Unknown", status.Error(codes.Unknown, "made up: unknown")},
	{"InvalidArgument", status.Error(codes.InvalidArgument, "made up: invalid argument")},
	{"DeadlineExceeded", status.Error(codes.DeadlineExceeded, "context deadline exceeded")},
	{"NotFound", status.Error(codes.NotFound, "made up: not found")},
	{"AlreadyExists", status.Error(codes.AlreadyExists, "made up: already exists")},
	{"PermissionDenied", rpctypes.ErrGRPCPermissionDenied},
	{"ResourceExhausted", status.Error(codes.ResourceExhausted, "made up: resource exhausted")},
	{"FailedPrecondition", status.Error(codes.FailedPrecondition, "made up: failed precondition")},
	{"Aborted", status.Error(codes.Aborted, "made up: aborted")},
	{"OutOfRange", status.Error(codes.OutOfRange, "made up: out of range")},
	{"Unimplemented", status.Error(codes.Unimplemented, "made up: unimplemented")},
	{"Internal", status.Error(codes.Internal, "made up: internal")},
	{"Unavailable", errDown},
	{"DataLoss", status.Error(codes.DataLoss, "made up: data loss")},
	{"Unauthenticated", rpctypes.ErrGRPCInvalidAuthToken},
	{"NoLeader", rpctypes.ErrGRPCNoLeader},
	{"LeaderChanged", rpctypes.ErrGRPCLeaderChanged},
	{"Timeout", rpctypes.ErrGRPCTimeout},
	{"TimeoutDueToLeaderFail", rpctypes.ErrGRPCTimeoutDueToLeaderFail},
	{"TooManyRequests", rpctypes.ErrGRPCRequestTooManyRequests},
	{"Stopped", rpctypes.ErrGRPCStopped},
	{"NoSpace", rpctypes.ErrGRPCNoSpace},
}

// refusedRows is a fault for each refusal.
func refusedRows() []Fault {
	var rows []Fault
	for _, r := range refusals {
		rows = append(rows, Fault{
			"refused-" + r.name, unary | opening, func(_ *Network, p *passage) { p.refused = r.err },
		})
	}
	return rows
}

// silence makes a link silent. If it is to die, it is cut when the silence ends. The caller
// holds mu.
func (n *Network) silence(link int, d time.Duration, dies bool) {
	n.silent[link] = time.Now().Add(d)
	if !dies {
		return
	}
	time.AfterFunc(d, func() {
		n.mu.Lock()
		defer n.mu.Unlock()
		n.cut(link)
	})
}
