package borrowed

import (
	"errors"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency"
)

// All rows feed the adapters with the library's events. A program may also pass them names and errors of its own.
func playAdapters(t *testing.T, p *process) {
	const calls = 150 // more than the names that promlocks tells apart
	for range calls {
		e := concurrency.LineEvent{Name: p.lend("lock"), Err: errors.New(p.lend("failure")), Ctx: t.Context()}
		p.metrics.GaveUp(e)
		p.spans.GaveUp(e)
		p.reuse()
	}

	outputs := p.outputs(t)
	require.Contains(t, outputs["metrics"], `"lock"`)
	require.NotContains(t, outputs["metrics"], "(other)")
	require.Equal(t, calls, strings.Count(outputs["spans"], "failure"))
}
