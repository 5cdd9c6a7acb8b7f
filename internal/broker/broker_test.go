package broker

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// A call that has failed reports to its scheduler once more, which the Broker may have replaced by then. If the Broker forgot
// the new one, Close would not find its holder.
func TestLateReportSparesTheNextScheduler(t *testing.T) {
	former, next := &scheduler{name: "lock"}, &scheduler{name: "lock"}
	b := &Broker{schedulers: map[string]*scheduler{"lock": next}}
	b.update(former, func() {})
	require.Same(t, next, b.schedulers["lock"])
}
