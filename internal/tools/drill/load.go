package main

import (
	"math/rand/v2"
	"slices"
	"time"
)

// A load says which calls a service gets.
type load struct {
	name, title string
	interval    time.Duration // between two calls, on average
	oneName     bool
}

var loads = []load{
	{name: "busy", title: "50 calls a second, each for a new name", interval: 20 * time.Millisecond},
	{name: "popular", title: "50 calls a second, all for one name", interval: 20 * time.Millisecond, oneName: true},
	{name: "quiet", title: "2 calls a second, each for a new name", interval: 500 * time.Millisecond},
}

// schedule returns when the calls from start until end are due, in order. The number of those from onset on is
// the same in every run.
func (l load) schedule(start, onset, end time.Time) []time.Time {
	return append(l.arrivals(start, onset), l.arrivals(onset, end)...)
}

// arrivals draws independent times from start until end, one for each interval that begins in between. That is a
// Poisson process with a given number of arrivals.
func (l load) arrivals(start, end time.Time) (due []time.Time) {
	length := end.Sub(start)
	for covered := time.Duration(0); covered < length; covered += l.interval {
		due = append(due, start.Add(rand.N(length)))
	}
	slices.SortFunc(due, time.Time.Compare)
	return due
}
