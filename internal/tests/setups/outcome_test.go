package setups

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"weak"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// An outcome is what a run has done and left behind.
type outcome struct {
	results      []result
	keys, leases int
	requests     []string // their types, without renewals
	renewals     int
	warnings     []string
	goroutines   []string // their stacks
	client       weak.Pointer[clientv3.Client]
}

type result struct {
	call string
	err  error
}

// failures returns the calls that have failed.
func (o outcome) failures() (calls []string) {
	for _, r := range o.results {
		if r.err != nil {
			calls = append(calls, fmt.Sprintf("%s: %v", r.call, r.err))
		}
	}
	return calls
}

// A difference is something in which this package does worse than upstream's.
type difference struct {
	what   string // the name of a call or a check, or one of the constants below
	detail string
	err    error // of the call
	excess int   // of something that is counted
}

// returns reports whether the call has neither hung nor panicked.
func (d difference) returns() bool { return d.err != errHangs && !errors.Is(d.err, errPanics) }

const (
	keysLeft       = "keys left"
	leasesLeft     = "leases left"
	goroutinesLeft = "goroutines left"
	warnings       = "warnings"
	requests       = "requests"
	renewals       = "renewals"
)

// worse returns the differences between two runs of a program.
func worse(here, upstream outcome) []difference {
	return append(worseResults(here.results, upstream.results), worseCounts(here, upstream)...)
}

func worseResults(here, upstream []result) (found []difference) {
	for _, got := range here {
		d := difference{what: got.call, err: got.err}
		i := slices.IndexFunc(upstream, func(r result) bool { return r.call == got.call })
		switch {
		case i >= 0 && !asGood(got.err, upstream[i].err):
			d.detail = fmt.Sprintf("%v; upstream: %v", got.err, upstream[i].err)
		case i < 0 && got.err == errHangs:
			d.detail = "hangs; upstream has failed before"
		default:
			continue
		}
		found = append(found, d)
	}
	return found
}

func worseCounts(here, upstream outcome) (found []difference) {
	count := func(what string, got, want int, evidence string) {
		if got > want {
			detail := fmt.Sprintf("%d; upstream: %d%s", got, want, evidence)
			found = append(found, difference{what: what, detail: detail, excess: got - want})
		}
	}
	list := func(what string, got, want []string) {
		count(what, len(got), len(want), tally("here", got)+tally("upstream", want))
	}
	count(keysLeft, here.keys, upstream.keys, "")
	count(leasesLeft, here.leases, upstream.leases, "")
	list(goroutinesLeft, here.goroutines, upstream.goroutines)

	// A program that fails does less work, and etcd's client logs up to 100 warnings for each of its calls.
	worked := len(upstream.failures()) == 0
	if worked || len(upstream.warnings) == 0 {
		list(warnings, here.warnings, upstream.warnings)
	}
	if worked {
		list(requests, here.requests, upstream.requests)
		if here.renewals > upstream.renewals+1 { // the packages renew equally often, but not at the same moments
			count(renewals, here.renewals, upstream.renewals, "")
		}
	}
	return found
}

// tally returns a line for each distinct item.
func tally(label string, items []string) string {
	counts := make(map[string]int)
	for _, item := range items {
		counts[item]++
	}
	var lines strings.Builder
	for _, item := range slices.Sorted(maps.Keys(counts)) {
		fmt.Fprintf(&lines, "\n%s: %d of %s", label, counts[item], item)
	}
	return lines.String()
}

// asGood reports whether a program can live with got as well as with upstream's result.
func asGood(got, upstream error) bool {
	switch {
	case got == nil, upstream == errHangs:
		return true
	case upstream == nil, got == errHangs:
		return false
	case errors.Is(upstream, errPanics):
		return true
	case errors.Is(got, errPanics):
		return false
	}
	return strings.Contains(got.Error(), upstream.Error()) || meansClosed(got) && meansClosed(upstream)
}

// meansClosed reports whether err is one of the ways to say that a client, or a part of it, is closed. Which
// of them upstream returns depends on the goroutine that notices it first.
func meansClosed(err error) bool {
	return slices.ContainsFunc(
		[]string{"context canceled", "connection is closing", "lost watcher", "keep alive halted"},
		func(text string) bool { return strings.Contains(err.Error(), text) })
}
