package twins

import (
	"fmt"
	"maps"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency/internal/etcdtest/testsize"
	"example.com/etcd/concurrency/internal/tests/library"
)

var loadSample = []string{
	"noquorum/wait-1/100/plain",
	"noquorum/observe-1/100/password",
	"noquorum/closed-n/100/plain",
	"proxy/closed-n/10/interceptor",
	"proxy/standby/10/plain",
	"healthy/Do-hold/100/password",
	"slow/Do-MaxWait/100/interceptor",
	"denied/Do-hold/10/interceptor",
	"quota/Unlock-1/100/plain",
}

// A loadCell is a number of calls of one activity, under one fault, with one kind of client.
type loadCell struct {
	fault    fault
	activity activity
	calls    int
	kind     kind
}

func (c loadCell) String() string { return c.group() + "/" + c.kind.name }

// group names the cells that differ from c only in their kind of client.
func (c loadCell) group() string {
	return fmt.Sprintf("%s/%s/%d", c.fault.name, c.activity.name, c.calls)
}

// twin returns the cell that upstream plays for c. An interceptor matters to upstream only if it tells callers apart.
func (c loadCell) twin() loadCell {
	if c.kind == interceptor && !c.fault.perCaller {
		c.kind = plain
	}
	return c
}

func loadCells() (cells []loadCell) {
	for _, f := range faults {
		for _, a := range activities {
			if a.brief && !f.harmful() {
				continue
			}
			for _, calls := range []int{10, 100} {
				for _, k := range loadKinds {
					cells = append(cells, loadCell{f, a, calls, k})
				}
			}
		}
	}
	return cells
}

func TestLoad(t *testing.T) {
	testsize.Large(t)
	for group := range slices.Chunk(loadCells(), len(loadKinds)) {
		if !*all {
			group = slices.DeleteFunc(group, func(c loadCell) bool { return !slices.Contains(loadSample, c.String()) })
		}
		if len(group) == 0 {
			continue
		}
		t.Run(group[0].group(), func(t *testing.T) {
			t.Parallel()
			compareLoads(t, group)
		})
	}
}

// compareLoads checks the cells of a group. It plays each of their twins only once.
func compareLoads(t *testing.T, group []loadCell) {
	upstream := map[kind]load{}
	for _, c := range group {
		t.Run(c.kind.name, func(t *testing.T) {
			twin := c.twin()
			if _, played := upstream[twin.kind]; !played && !c.activity.onlyHere {
				upstream[twin.kind] = measure(t, library.Upstream, twin)
			}
			c.check(t, upstream[twin.kind], measure(t, library.Here, c))
		})
	}
}

func findCell(t *testing.T, name string) loadCell {
	cells := loadCells()
	i := slices.IndexFunc(cells, func(c loadCell) bool { return c.String() == name })
	require.GreaterOrEqual(t, i, 0, "no cell has the name %s", name)
	return cells[i]
}

func TestLoad_NamesOnlyCellsThatExist(t *testing.T) {
	for _, name := range slices.AppendSeq(slices.Clone(loadSample), maps.Keys(exceptions)) {
		findCell(t, name)
	}
}

// All limits are upper ones, so a meter that counted nothing would pass them.
func TestLoad_MeasuresEachFigure(t *testing.T) {
	cleanups := measure(t, library.Upstream, findCell(t, "noquorum/closed-n/10/plain"))
	assert.Positive(t, cleanups.requests)
	assert.Positive(t, cleanups.streams)
	assert.Positive(t, cleanups.lines)

	waiters := measure(t, library.Upstream, findCell(t, "noquorum/wait-1/10/password"))
	assert.Positive(t, waiters.logins)
	assert.Positive(t, waiters.open)
	assert.Positive(t, waiters.recovery)
}
