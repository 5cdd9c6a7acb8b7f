package cluster

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"time"

	"example.com/etcd/concurrency/internal/etcdtest/fault"
	"example.com/etcd/concurrency/internal/tests/robustness/history"
	"example.com/etcd/concurrency/internal/tests/robustness/workload"
)

// injector causes one fault after another.
type injector struct {
	*Cluster
	rnd *rand.Rand
}

// injection is one fault.
type injection struct {
	name   string
	inject injectFunc
}

// An injectFunc causes a fault, lets it last, and ends it before it returns, even if ctx has ended. It returns what was
// affected, or "" if the fault doesn't apply.
type injectFunc func(i injector, ctx context.Context) (on string, err error)

// cause causes a fault, and adds it to the history.
func (i injector) cause(ctx context.Context, f injection) {
	record := history.Fault{What: f.name, From: i.Run.Now()}
	on, err := f.inject(i, ctx)
	record.On, record.To = on, i.Run.Now()
	if err != nil {
		record.Error = err.Error()
	}
	i.Run.Record(record)
}

// last lets a fault last: mostly for less than a TTL, sometimes for longer.
func (i injector) last(ctx context.Context) {
	ttl := i.Plan.ShortestTTL()
	if i.rnd.IntN(3) == 0 {
		workload.Pause(ctx, between(i.rnd, ttl, 2*ttl))
		return
	}
	workload.Pause(ctx, between(i.rnd, 20*time.Millisecond, ttl))
}

// stops are the faults that stop members.
var stops = []injection{
	{"kill a member", afflict(anyMember, dead)},
	{"kill the leader", afflict(theLeader, dead)},
	{"lose the quorum: kill two of three", afflict(aMajority, dead)},
	{"restart one after another", injector.restartAll},
	{"replace a member", injector.replaceMember},
}

var memberFaults = []injection{
	{"isolate a member", afflict(anyMember, isolated)},
	{"isolate the leader", afflict(theLeader, isolated)},
	{"mute a member", afflict(anyMember, mute)},
	{"mute the leader", afflict(theLeader, mute)},
	{"freeze a member", afflict(anyMember, frozen)},
	{"freeze the leader", afflict(theLeader, frozen)},
	{"lose the quorum: isolate all", afflict(aMajority, isolated)},
	{"lose the quorum: freeze two of three", afflict(aMajority, frozen)},
	{"separate two members", linksOf(1, (*fault.Proxy).Sever)},
	{"break the connections of members", linksOf(members, (*fault.Proxy).Cut)},
	{"slow the connections of members", linksOf(members, delay(50*time.Millisecond))},
	{"move the leader", injector.moveLeader},
	{"defragment", injector.defragment},
}

var connectionFaults = []injection{
	{"cut clients off from all members", connectionsTo(all, (*fault.Proxy).Sever)},
	{"cut clients off from some members", connectionsTo(some, (*fault.Proxy).Sever)},
	{"break connections", connectionsTo(some, (*fault.Proxy).Cut)},
	{"hold requests", connectionsTo(all, (*fault.Proxy).StallUp)},
	{"hold answers", connectionsTo(all, (*fault.Proxy).StallDown)},
	{"silent members", connectionsTo(some, (*fault.Proxy).Stall)},
	{"slow connections", connectionsTo(all, delay(20*time.Millisecond))},
	{"very slow connections", connectionsTo(some, delay(300*time.Millisecond))},
	{"lose answers", injector.loseAnswers},
}

var otherFaults = []injection{
	{"pause a process", injector.pauseGuest},
	{"invalidate tokens", injector.invalidateTokens},
	{"gateways refuse requests", injector.refuseAtGateways},
	{"gateways send GOAWAY", injector.renewConnections},
}

func anyMember(i injector) []int { return []int{i.rnd.IntN(members)} }
func theLeader(i injector) []int { return []int{i.leader()} }
func aMajority(i injector) []int { return others(i.rnd.IntN(members)) }

// afflict makes some members bad for a while.
func afflict(choose func(injector) []int, a ailment) injectFunc {
	return func(i injector, ctx context.Context) (on string, err error) {
		chosen := choose(i)
		for _, m := range chosen {
			err = errors.Join(err, a.begin(i.Cluster, m))
		}
		i.last(ctx)
		for _, m := range chosen {
			err = errors.Join(err, a.end(i.Cluster, m))
		}
		return fmt.Sprint("members ", chosen), err
	}
}

func member(m int) string { return fmt.Sprint("member ", m) }

func (i injector) restartAll(ctx context.Context) (string, error) {
	for m := range members {
		if err := i.etcd.Restart(m); err != nil {
			return member(m), err
		}
		workload.Pause(ctx, between(i.rnd, 0, 200*time.Millisecond))
	}
	return "all members", nil
}

func (i injector) replaceMember(context.Context) (string, error) {
	m := i.rnd.IntN(members)
	return member(m), i.etcd.Replace(i.Run.Operator, m)
}

func (i injector) moveLeader(context.Context) (string, error) {
	to := i.rnd.IntN(members)
	return member(to), i.etcd.MoveLeader(to)
}

func (i injector) defragment(context.Context) (string, error) {
	m := i.rnd.IntN(members)
	ctx, cancel := context.WithTimeout(context.Background(), i.Plan.ShortestTTL())
	defer cancel()
	_, err := i.Run.Operator.Defragment(ctx, i.etcd.Endpoint(m))
	return member(m), err
}

func delay(d time.Duration) func(*fault.Proxy) { return func(p *fault.Proxy) { p.Delay(d) } }

// linksOf affects the connections between some pairs of members, in both directions.
func linksOf(pairs int, do func(*fault.Proxy)) injectFunc {
	return func(i injector, ctx context.Context) (string, error) {
		var links []*fault.Proxy
		for _, third := range i.rnd.Perm(members)[:pairs] {
			pair := others(third)
			links = append(links, i.etcd.Link(pair[0], pair[1]), i.etcd.Link(pair[1], pair[0]))
		}
		i.affect(ctx, links, do)
		return fmt.Sprint(pairs, " pairs"), nil
	}
}

func all(*rand.Rand) bool      { return true }
func some(rnd *rand.Rand) bool { return rnd.IntN(2) == 0 }

// connectionsTo affects the connections of some nodes to those members that which selects.
func connectionsTo(which func(*rand.Rand) bool, do func(*fault.Proxy)) injectFunc {
	return func(i injector, ctx context.Context) (string, error) {
		nodes := i.rnd.Perm(len(i.Nodes))[:1+i.rnd.IntN(len(i.Nodes)/2)]
		slices.Sort(nodes)

		var proxies []*fault.Proxy
		for _, n := range nodes {
			for _, p := range i.byNode[i.Run.Nodes[n].Name].proxies {
				if which(i.rnd) {
					proxies = append(proxies, p)
				}
			}
		}
		if proxies == nil {
			return "", nil
		}
		i.affect(ctx, proxies, do)
		return fmt.Sprint("clients ", nodes), nil
	}
}

// affect does something to the proxies, and heals them after a while. In a storm, that may cut another fault short.
func (i injector) affect(ctx context.Context, proxies []*fault.Proxy, do func(*fault.Proxy)) {
	each(proxies, do)
	i.last(ctx)
	each(proxies, (*fault.Proxy).Heal)
}

func (i injector) loseAnswers(ctx context.Context) (string, error) {
	node := pick(i.rnd, i.Run.Nodes).Name
	i.byNode[node].lose.Store(1 + i.rnd.Int64N(5))
	i.last(ctx)
	i.byNode[node].lose.Store(0)
	return node, nil
}

func (i injector) pauseGuest(ctx context.Context) (string, error) {
	// To pause one that leads shows the most.
	ttl := i.Plan.ShortestTTL()
	waiting, cancel := context.WithTimeout(ctx, ttl)
	defer cancel()
	for waiting.Err() == nil && !i.Run.Leads(len(i.Nodes)) {
		workload.Pause(waiting, 3*time.Millisecond)
	}

	if err := i.Guest.Suspend(); err != nil {
		return "", err
	}
	workload.Pause(ctx, between(i.rnd, ttl/2, 2*ttl))
	return "the guest", i.Guest.Resume()
}

func (i injector) invalidateTokens(context.Context) (string, error) {
	if !i.Auth.enabled() {
		return "", nil
	}
	return i.Auth.User, i.setPassword(i.Auth.User, password)
}

// refusals are the statuses of a gateway that has no backend or no route, or is overloaded.
var refusals = []int{
	http.StatusNotFound, http.StatusTooManyRequests, http.StatusInternalServerError,
	http.StatusBadGateway, http.StatusServiceUnavailable, http.StatusGatewayTimeout,
}

// refuseAtGateways lets all gateways refuse new requests. Half of the time, they also end the streams that are open.
func (i injector) refuseAtGateways(ctx context.Context) (string, error) {
	status, restart := pick(i.rnd, refusals), some(i.rnd)
	for _, g := range i.gateways {
		g.Refuse(status)
		if restart {
			g.Cut()
		}
	}
	i.last(ctx)
	for _, g := range i.gateways {
		g.Accept()
	}
	return fmt.Sprint("status ", status), nil
}

// renewConnections lets all gateways retire connections after a number of requests, as nginx does.
func (i injector) renewConnections(ctx context.Context) (string, error) {
	every := 20 + i.rnd.Int64N(20)
	for _, g := range i.gateways {
		g.GoAwayEvery(every)
	}
	i.last(ctx)
	for _, g := range i.gateways {
		g.GoAwayEvery(0)
	}
	return fmt.Sprintf("every %d requests", every), nil
}

func between(rnd *rand.Rand, from, to time.Duration) time.Duration {
	return from + time.Duration(rnd.Int64N(int64(to-from)))
}

func pick[T any](rnd *rand.Rand, list []T) T { return list[rnd.IntN(len(list))] }
