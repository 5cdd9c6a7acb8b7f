package main

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestOverlaps(t *testing.T) {
	var r record
	r.hold(t.Context(), "released")()
	r.hold(t.Context(), "released")
	lost, lose := context.WithCancel(t.Context())
	r.hold(lost, "lost")
	lose()
	r.hold(t.Context(), "lost")
	require.NoError(t, checkExclusion([]row{{result: r.snapshot()}}))

	r.hold(t.Context(), "lost")
	require.ErrorContains(t, checkExclusion([]row{{result: r.snapshot()}}), "two holders")
	require.NoError(t, checkExclusion([]row{{subject: subject{upstream: true}, result: r.snapshot()}}))
}

func TestTable(t *testing.T) {
	var r record
	for range 97 {
		r.add(call{acquired: true, took: time.Millisecond})
	}
	r.add(call{took: 3 * time.Second, err: errors.New("unavailable")})
	r.add(call{took: 2 * time.Second, err: errors.New("unavailable")})
	r.add(call{acquired: true, lost: true, err: errGuard})
	r.failedRead(time.Now(), context.DeadlineExceeded)
	r.lostIdleLock(context.Canceled)
	r.lostLeadership(context.Canceled)

	var out strings.Builder
	printTable(&out, []row{{
		event: event{title: "A storm"}, subject: subject{title: "a key"},
		result: r.snapshot(), leftHeld: 7, takenLate: 5,
	}})
	require.Contains(t, out.String(), "| A storm | a key | 100 | 2 | 1 | 1 | 2.0 s | 2 | 7 | 5 | 1 |\n")
}

func TestNewServices(t *testing.T) {
	for flags, want := range map[string][]string{
		"-subjects mutex":      {"busy", "popular", "quiet"},
		"-loads popular,quiet": {"popular"},
		"":                     {"busy"},
	} {
		o, err := parse(strings.Fields(flags))
		require.NoError(t, err)
		var got []string
		for _, s := range newServices(o) {
			if s.subject.name == "mutex" {
				got = append(got, s.load.name)
			}
		}
		require.Equal(t, want, got, flags)
	}
}
