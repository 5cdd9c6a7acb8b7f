package endings

import (
	"flag"
	"maps"
	"regexp"
	"runtime/debug"
	"slices"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/testsize"
)

var (
	all     = flag.Bool("all", false, "play all rows instead of the sample")
	pattern = flag.String("rows", "", "play the rows that match this regular expression instead of the sample")
)

// perServer is the number of rows that share a server, because its start costs more than a row.
const perServer = 200

func TestMain(m *testing.M) {
	etcdtest.Economize()
	m.Run()
}

func TestEndings(t *testing.T) {
	testsize.Large(t)
	defer debug.SetGCPercent(debug.SetGCPercent(400)) // saves a fifth of the time
	rows := chosenRows(t)
	v := verdict{faults: map[string][]*process{}, needed: map[*limit]int{}}
	t.Run("servers", func(t *testing.T) {
		for _, batch := range batches(rows) {
			t.Run("", func(t *testing.T) {
				t.Parallel()
				for _, p := range play(t, batch) {
					v.judge(p)
				}
			})
		}
	})

	t.Logf("%d rows", len(rows))
	for _, fault := range slices.Sorted(maps.Keys(v.faults)) {
		broken := v.faults[fault]
		shortest := slices.MinFunc(broken, func(a, b *process) int { return len(a.steps) - len(b.steps) })
		t.Errorf("%s. %d rows, such as\n%v", fault, len(broken), shortest)
	}
	for _, l := range accepted {
		t.Logf("%d rows accepted by %s: %s", v.needed[l], l.see, l.name)
		if *all && *pattern == "" && v.needed[l] == 0 {
			t.Errorf("No row needs the limit %q of %s.", l.name, l.see)
		}
	}
}

func chosenRows(t *testing.T) []row {
	matcher, err := regexp.Compile(*pattern)
	require.NoError(t, err)
	rows := slices.DeleteFunc(allRows(), func(r row) bool {
		if *pattern != "" {
			return !matcher.MatchString(r.String())
		}
		return !*all && !r.inSample()
	})
	require.NotEmpty(t, rows)
	return rows
}

// batches divides the rows among servers. Those for which etcd is away share none with the others.
func batches(rows []row) [][]row {
	byAway := map[bool][]row{}
	for _, r := range rows {
		byAway[r.etcd == away] = append(byAway[r.etcd == away], r)
	}
	return slices.AppendSeq(slices.Collect(slices.Chunk(byAway[false], perServer)), slices.Chunk(byAway[true], perServer))
}

// A verdict collects the rows that have broken a rule.
type verdict struct {
	mu     sync.Mutex
	faults map[string][]*process // by the rule and the row's group
	needed map[*limit]int        // the number of rows that each limit has excused
}

func (v *verdict) judge(p *process) {
	v.mu.Lock()
	defer v.mu.Unlock()
	for _, r := range rules {
		if r.holds(p) {
			continue
		}
		if i := slices.IndexFunc(accepted, func(l *limit) bool { return l.rule == r && l.applies(p) }); i >= 0 {
			v.needed[accepted[i]]++
			continue
		}
		fault := "Not true that " + r.text + ": " + p.group()
		v.faults[fault] = append(v.faults[fault], p)
	}
}
