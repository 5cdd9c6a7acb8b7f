package cluster

import (
	"context"
	"errors"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"example.com/etcd/concurrency/failover"
	"example.com/etcd/concurrency/internal/tests/library"
	"example.com/etcd/concurrency/internal/tests/robustness/workload"
)

// A Guest is another process that locks and elects, and is paused, often for longer than its leases live. It can't know of that,
// so nothing is checked of its ownerships. The run of the cluster checks what it writes under their guard right after a pause.
//
// It can be encoded as JSON.
type Guest struct {
	Plan      workload.Plan
	Endpoints []string
	Auth      Auth
}

// A Process is where a [Guest] works.
type Process interface {
	Suspend() error
	Resume() error
}

// NewGuest returns the guest of the cluster.
func (c *Cluster) NewGuest() Guest {
	p := c.Plan
	return Guest{Endpoints: c.etcd.Endpoints(), Auth: c.Auth, Plan: workload.Plan{
		Seed: p.Seed, Subject: p.Subject, Setup: p.Setup, FirstClient: len(c.Nodes),
		TTLs: p.TTLs, Margins: p.Margins, Locks: p.Locks, Nested: p.Nested, Elections: p.Elections,
		Workers: 2, Think: p.Think, LongHolds: 2, Busy: true, Slack: time.Hour,
	}}
}

// Work works until ctx ends, and reports what it did.
func (g Guest) Work(ctx context.Context) (*workload.Report, error) {
	lib := library.Here
	if g.Plan.Subject == library.Upstream.Name {
		lib = library.Upstream
	}
	g.Plan.Kinds = slices.DeleteFunc(slices.Clone(workload.Kinds), func(k workload.Kind) bool {
		return k.Name != "lock/lock" && k.Name != "election/campaign"
	})

	run, err := workload.New(guestHost{g}, g.Plan, time.Now(), lib)
	if err != nil {
		return nil, err
	}
	run.Work(ctx)
	run.Close() // first, because the report counts a Close that hangs
	return run.Count(), nil
}

// guestHost connects a guest directly to the members.
type guestHost struct{ Guest }

// Connect implements [workload.Host]. A client logs in when it is created, and the faults may have begun by then.
func (h guestHost) Connect(string, ...grpc.DialOption) (client *clientv3.Client, err error) {
	config := h.Auth.config(h.Auth.User, h.Endpoints)
	if h.Plan.Seed/2%2 == 0 { // with half of the even seeds, and half of the odd ones
		config.DialOptions = failover.DialOptions()
	}
	for range 20 {
		if client, err = clientv3.New(config); err == nil {
			break
		}
		time.Sleep(100 * time.Millisecond)
	}
	return client, err
}

// ConnectBeside implements [workload.Host]. A guest has no replicas.
func (guestHost) ConnectBeside(context.Context, string, ...grpc.DialOption) (*clientv3.Client, error) {
	return nil, errors.ErrUnsupported
}

func (guestHost) Revision() (int64, bool)                         { return 0, false }
func (guestHost) LeaseTTL(clientv3.LeaseID) (time.Duration, bool) { return 0, false }
func (guestHost) Expiry(clientv3.LeaseID) (time.Time, bool)       { return time.Time{}, false }
func (guestHost) Delay() time.Duration                            { return 0 }
