package cluster

import (
	"fmt"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
)

// A trial causes one fault at a time, and has clients of its own that meet no other. So unlike the nodes, they can be held to what the
// manual promises for the time of the fault.
type trial struct {
	injector
	property string
	setting  string // describes the fault and the clients
	prefix   string // of its keys, which the nodes and the audit ignore
	cleanups []func()
}

func (i injector) newTrial(property string) *trial {
	return &trial{injector: i, property: property, prefix: fmt.Sprintf("trial/%d/", i.Run.Now().Milliseconds())}
}

// connect returns a client that lasts as long as the trial. role tells it from the others in the record of the traffic.
func (t *trial) connect(role string, route Route, user string, opts ...grpc.DialOption) (*clientv3.Client, error) {
	conns, err := t.newConnections(route)
	if err != nil {
		return nil, err
	}
	config := t.Auth.config(user, conns.endpoints())
	config.DialTimeout = 5 * time.Second // for the first login
	client, err := conns.dial(role+" client of a trial", config, opts...)
	if err != nil {
		return nil, err
	}

	t.atEnd(func() { client.Close() })
	return client, nil
}

func (t *trial) atEnd(cleanup func()) { t.cleanups = append(t.cleanups, cleanup) }

func (t *trial) end() {
	for _, cleanup := range slices.Backward(t.cleanups) {
		cleanup()
	}
}

// expect judges a case, which is a violation unless the promise was kept.
func (t *trial) expect(kept bool, format string, args ...any) {
	t.Run.Judged(t.property)
	if !kept {
		t.Run.Violate(t.property, "%s: %s", t.setting, fmt.Sprintf(format, args...))
	}
}

// play runs the trial. The cluster is healthy apart from the trial's fault, so an error is a violation too.
func (t *trial) play(steps func() error) (on string, err error) {
	defer t.end()
	err = steps()
	t.expect(err == nil, "the trial has failed: %v", err)
	return t.setting, err
}
