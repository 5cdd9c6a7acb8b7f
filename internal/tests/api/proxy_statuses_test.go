package api_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"google.golang.org/grpc/codes"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/gateway"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// A gatewayResponse is what a gateway sends in place of etcd.
type gatewayResponse struct {
	status int
	body   string
	code   codes.Code // that Envoy makes of the status
	outage bool       // otherwise the gateway refuses this client or this request
}

var gatewayResponses = []gatewayResponse{
	{200, "", codes.Unknown, true}, // a default page
	{302, "", codes.Unknown, true}, // to a page about maintenance
	{400, "", codes.Internal, true},
	{404, "", codes.Unimplemented, true},
	{408, "stream timeout", codes.Unknown, true},
	{408, "request timeout", codes.Unknown, true},
	{408, "upstream max stream duration reached", codes.Unknown, true},
	{421, "", codes.Unknown, true},
	{429, "local_rate_limited", codes.Unavailable, true},
	{500, "", codes.Unknown, true},
	{501, "", codes.Unknown, true},
	{502, "upstream connect error or disconnect/reset before headers", codes.Unavailable, true},
	{503, "", codes.Unavailable, true},
	{503, "no healthy upstream", codes.Unavailable, true},
	{504, "upstream request timeout", codes.Unavailable, true},
	{521, "", codes.Unknown, true}, // stands for the statuses that vendors have added

	{401, "Jwt is missing", codes.Unauthenticated, false},
	{403, "RBAC: access denied", codes.PermissionDenied, false},
	{413, "Payload Too Large", codes.Unknown, false},
	{431, "Request Header Fields Too Large", codes.Unknown, false},
}

// servePage leaves the translation to gRPC's client.
func (r gatewayResponse) servePage(w http.ResponseWriter, _ *http.Request) {
	http.Error(w, r.body, r.status)
}

func (r gatewayResponse) serveLikeEnvoy(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Content-Type", "application/grpc")
	w.Header().Set("Grpc-Status", fmt.Sprint(int(r.code)))
	w.Header().Set("Grpc-Message", r.body)
}

func TestGateway_Statuses(t *testing.T) {
	t.Parallel()
	type row struct {
		err    error
		outage bool
	}
	rows := map[string]row{}
	for _, r := range gatewayResponses {
		rows[fmt.Sprintf("%d %q as a page", r.status, r.body)] = row{gateway.ErrorFrom(t, r.servePage), r.outage}
		rows[fmt.Sprintf("%d %q from Envoy", r.status, r.body)] = row{gateway.ErrorFrom(t, r.serveLikeEnvoy), r.outage}
	}

	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t := b.T()
		var playing sync.WaitGroup
		for name, row := range rows {
			playing.Go(func() {
				ended := endedByGateway(b, name, row.err)
				if row.outage {
					assert.Empty(t, ended, name)
				} else {
					assert.Contains(t, ended, "new candidate", name) // the others end only if they have had to read
				}
			})
		}
		playing.Wait()
	})
}

// endedByGateway has a gateway cut its streams and respond with err for 5 s. It returns the errors of the calls that have
// not outlasted that.
func endedByGateway(b *virtual.Bubble, name string, err error) map[string]error {
	t := b.T()
	c, network, down := behindGateway(b, name, err)
	locks := concurrency.NewLocks(c)
	defer locks.Close(t.Context())
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()

	work := func(ctx context.Context) error {
		<-ctx.Done()
		return errors.New("interrupted") // so that RunLeader returns, and does not begin a second term
	}
	hold := func() error {
		return locks.Do(ctx, "lock "+name, func(ctx context.Context, _ *concurrency.Held) error { return work(ctx) })
	}
	lead := func() error { return concurrency.RunLeader(ctx, c, "job "+name, "", work) }

	calls := map[string]*etcdtest.Call{"holder": etcdtest.Go(hold), "leader": etcdtest.Go(lead)}
	b.Sleep(time.Second)
	calls["standby"] = etcdtest.Go(lead)
	b.Sleep(time.Second)

	down.Store(true)
	network.Cut()
	calls["new candidate"] = etcdtest.Go(lead)
	b.Sleep(5 * time.Second)
	down.Store(false)
	b.Sleep(5 * time.Second)

	ended := map[string]error{}
	for role, call := range calls {
		if !call.Running() {
			ended[role] = call.Err()
		}
	}
	return ended
}
