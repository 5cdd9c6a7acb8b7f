package api_test

import (
	"context"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
)

// Braces show that fmt has read the fields of a context, which other goroutines may be writing.
func TestContexts_CanBePrinted(t *testing.T) {
	t.Parallel()
	eachLock(t, allKinds, func(t *testing.T, l *lockTest, h holder) {
		const verbs = "%[1]s %[1]q %[1]v %+[1]v"
		require.Contains(t, fmt.Sprintf(verbs, struct{ context.Context }{t.Context()}), "{")

		require.NoError(t, h.during(t.Context(), func(work context.Context) error {
			for _, ctx := range []context.Context{l.session.Ctx(), h.Ctx(), work} {
				require.NotContains(t, fmt.Sprintf(verbs, ctx), "{")
			}
			return nil
		}))
	})
}
