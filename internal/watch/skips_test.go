package watch

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestAuditor_AnUrgentAuditMakesUpForNoSkip(t *testing.T) {
	unchecked := subscriptions{new(subscription): {}}
	a := auditor{stream: &stream{all: &Watches{}, subs: unchecked}, batch: auditBatch, skips: maxSkips}
	require.True(t, a.verify(a.unverified))
	require.Equal(t, maxSkips, a.skips)
}
