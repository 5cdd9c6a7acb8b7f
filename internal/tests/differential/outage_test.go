package differential

import (
	"time"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
	"example.com/etcd/concurrency/internal/tests/library"
)

// beyondTTL is long enough for every session and every lease to end.
const beyondTTL = (usualTTL + 3) * time.Second

// outage cuts both worlds off at once, because they share the server. It returns their results when
// etcd is back and the leases are gone.
func outage(b *virtual.Bubble, s step, upstream, here *world) (upstreamResult, hereResult string) {
	if s.op == downtime {
		b.Server().Stop()
	} else {
		upstream.network.Stall(beyondTTL)
		here.network.Stall(beyondTTL)
	}
	upstreamCall, hereCall := upstream.callInOutage(s), here.callInOutage(s)
	time.Sleep(beyondTTL)
	require.NoError(b.T(), b.Server().Start())
	upstreamResult, hereResult = upstreamCall(), hereCall()
	time.Sleep(beyondTTL)
	// Leases expire in any order, so each observer may have seen other leaders.
	for _, w := range []*world{upstream, here} {
		for len(w.leaders) > 0 {
			<-w.leaders
		}
	}
	return upstreamResult, hereResult
}

// callInOutage is called when an outage begins, and result when it is over.
func (w *world) callInOutage(s step) (result func() string) {
	switch {
	case s.arg%3 == 0:
		return w.ended
	case s.arg%3 == 1:
		return func() string {
			m := w.sessions[s.session].NewMutex(w.name + "-outage")
			return "TryLock: " + w.describe(m.TryLock(w.ctx))
		}
	}
	opening := etcdtest.Go(func() error {
		session, err := w.lib.Open(w.client, library.SessionOptions{TTL: usualTTL})
		if err != nil {
			return err
		}
		return session.Close()
	})
	return func() string { return "NewSession: " + w.describe(opening.Wait(w.t)) }
}
