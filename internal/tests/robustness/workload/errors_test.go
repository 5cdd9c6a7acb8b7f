package workload

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/tests/robustness/history"
)

func TestErrorOfAnOperationWithoutAList(t *testing.T) {
	during := Span{time.Minute, time.Minute + time.Second}
	accused := func(err error, disturbed ...Span) bool {
		r := oneNode(Plan{}, disturbed...)
		w := &worker{Node: r.Nodes[0]}
		w.checkError(call{}, history.Call{Op: "append", Call: during.From, Return: during.To, Error: err.Error()}, err)
		r.checkDeferred()
		return len(r.violations) > 0
	}

	assert.True(t, accused(rpctypes.ErrNoLeader))
	assert.True(t, accused(rpctypes.ErrNoLeader, Span{0, time.Second}), "the fault was long ago")
	assert.False(t, accused(rpctypes.ErrNoLeader, during))
	assert.False(t, accused(concurrency.ErrGuardFailed))
}
