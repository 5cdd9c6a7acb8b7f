package promlocks

import (
	"context"
	"errors"
	"strings"
	"sync"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"example.com/etcd/concurrency"
)

const (
	maxNames     = 100
	maxNameBytes = 256
	otherNames   = "(other)"
	otherErrors  = "other"
)

// firstNames returns the default label function, which keeps the first maxNames names that it sees.
func firstNames() func(name string) string {
	var mu sync.Mutex
	kept := map[string]bool{}
	return func(name string) string {
		mu.Lock()
		defer mu.Unlock()
		if kept[name] {
			return name
		}
		if len(kept) == maxNames || len(name) > maxNameBytes {
			return otherNames
		}
		kept[strings.Clone(name)] = true
		return name
	}
}

// errorLabels maps errors to label values. The first match wins, because some errors wrap others.
type errorLabels []struct {
	err   error
	label string
}

var lossCauses = errorLabels{
	{concurrency.ErrDeadline, "deadline"},
	{concurrency.ErrLeaseGone, "lease gone"},
	{concurrency.ErrKeyDeleted, "key deleted"},
	{concurrency.ErrClientClosed, "client closed"},
	{context.Canceled, "session closed"},
}

var failureReasons = errorLabels{
	{concurrency.ErrUnavailable, "unavailable"},
	{context.DeadlineExceeded, "timeout"},
	{concurrency.ErrLocked, "locked"},
	{concurrency.ErrSessionExpired, "session lost"},
	{rpctypes.ErrLeaseNotFound, "session lost"},
	{concurrency.ErrClosed, "canceled"},
	{context.Canceled, "canceled"},
}

func (labels errorLabels) of(err error) string {
	for _, l := range labels {
		if errors.Is(err, l.err) {
			return l.label
		}
	}
	return otherErrors
}

func outcome(err error) string {
	switch err {
	case nil:
		return "committed"
	case concurrency.ErrConflict:
		return "conflict"
	case concurrency.ErrBlocked:
		return "blocked"
	}
	return "failed"
}
