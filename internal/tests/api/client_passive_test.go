package api_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/metadata"

	"example.com/etcd/concurrency"
)

func TestPassive_BusyLocksAdvisesItOnce(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		open            func(*service) *process
		calls, warnings int
	}{
		"busy":    {(*service).seenProcess, burst, 1},
		"quiet":   {(*service).seenProcess, 4, 0},
		"passive": {(*service).unseenProcess, burst, 0},
	} {
		t.Run(name, func(t *testing.T) {
			runService(t, func(t *testing.T, s *service) {
				p := c.open(s)
				warnings, locks := warningsOf(p.client), openLocks(t, p.client)
				ctx := metadata.AppendToOutgoingContext(t.Context(), "user", "u") // which Passive can't help with
				for range 3 {
					together(c.calls, func(i int) { assert.NoError(t, locks.Do(ctx, fmt.Sprint("orders/", i), noWork)) })
				}

				require.Len(t, warnings(), c.warnings)
				for _, w := range warnings() {
					require.Contains(t, w.Message, "concurrency.Passive")
				}
			})
		})
	}
}

func TestPassive_NilOption(t *testing.T) {
	t.Parallel()
	require.PanicsWithValue(t, "concurrency: Passive: nil option", func() { concurrency.Passive(nil) })
}
