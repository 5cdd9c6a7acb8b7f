//go:build check

package docs

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency/internal/etcdtest"
)

// thousandItems has the examples that work on orders, jobs or other items, with the edits that give them a thousand.
// ExampleLocks_shards is missing, because it says that it is too slow for hundreds.
var thousandItems = []struct {
	example string
	edits   map[string]string
	output  string
}{
	{"Example", map[string]string{
		`ship := `:   `for i := range 1000 { ship := `,
		`"42"`:       `fmt.Sprint(i)`,
		`// Output:`: "}\n// Output:",
	}, strings.Repeat("shipping order 42\n", 1000)},

	{"ExampleLocks_Do", map[string]string{
		`pay := `:       `for i := range 1000 { pay := `,
		`"payments/42"`: `fmt.Sprint("payments/", i)`,
		`"42"`:          `fmt.Sprint(i)`,
		`// Output:`:    "}\n// Output:",
	}, strings.Repeat("the order is paid\n", 1000)},

	{"ExampleLocks_Do_withPermit", map[string]string{
		`pack := `:   `for i := range 1000 { pack := `,
		`"42"`:       `fmt.Sprint(i)`,
		`// Output:`: "}\n// Output:",
	}, strings.Repeat("packing order 42\n", 1000)},

	{"ExampleLocks_Acquire", map[string]string{
		`for _, file := range []string{"a.csv", "b.csv"}`: `for file := 1; file <= 1000; file++`,
	}, countTo1000("importing %d\n")},

	{"ExampleShared", map[string]string{
		`range 2`: `range 1000`,
	}, countTo1000("readers: %d\n") + "the writer is kept out: true\n"},

	{"ExampleWithGuard", map[string]string{
		`fmt.Println("with the lock:", count())`: `for range 1000 { fmt.Println(count()) }`,
	}, strings.Repeat("<nil>\n", 1000) + "refused without it: true\n"},

	{"ExamplePermits", map[string]string{
		`range 10`: `range 1000`,
	}, "1000 exports\n"},

	{"ExampleLocalMutex", map[string]string{
		`range 8`: `range 1000`,
	}, "1000\n"},

	{"ExampleSemaphore", map[string]string{
		`range 5`: `range 1000`,
	}, strings.Repeat("downloading\n", 1000)},

	{"ExampleMultiMutex", map[string]string{
		`all.Go(func() { transfer("ann"`: `for range 500 { all.Go(func() { transfer("ann"`,
		`all.Wait()`:                     `}; all.Wait()`,
	}, strings.Repeat("one transfer at a time\n", 1000)},

	// The thousand transfers leave Ann the 7 with which the example begins.
	{"ExampleNewSTM", map[string]string{
		`"7"`: `"1007"`,
		`fmt.Println(transfer("accounts/ann", "accounts/ann", 5))`: `var all sync.WaitGroup
			for i := range 1000 {
				all.Go(func() { fmt.Println(transfer("accounts/ann", fmt.Sprint("accounts/", i), 1)) })
			}
			all.Wait()`,
	}, strings.Repeat("<nil>\n", 1001) + "not enough money\ninvalid amount\n"},

	{"ExampleNewSTM_json", map[string]string{
		`updates.Go(func() { update(func(u *user) { u.Plan = "pro" }) })`: `for range 1000 {
				updates.Go(func() { update(func(u *user) { u.Plan += "+" }) })
			}`,
	}, `{"Email":"ada@example.com","Plan":"` + strings.Repeat("+", 1000) + "\"}\n"},

	{"ExampleBarrier", map[string]string{
		`workers.Go(`:              `for range 1000 { workers.Go(`,
		`fmt.Println("preparing")`: `}; fmt.Println("preparing")`,
	}, "preparing\n" + strings.Repeat("the barrier is open\n", 1000)},

	{"ExampleDoubleBarrier", map[string]string{
		`"barriers/phase", 3`: `"barriers/phase", 1000`,
		`range 3`:             `range 1000`,
	}, strings.Repeat("working\n", 1000)},

	{"Example_failover", map[string]string{
		`ship := `:    `for i := range 1000 { ship := `,
		`"status/42"`: `fmt.Sprint("status/", i)`,
		`"42"`:        `fmt.Sprint(i)`,
		`// Output:`:  "}\n// Output:",
	}, strings.Repeat("the order is shipped\n", 1000)},

	{"Example_readme", map[string]string{
		`10*time.Second`:                `time.Minute`,
		`var owner string`:              `for i := 1; i <= 1000; i++ { seat := fmt.Sprint("seats/", i); var owner string`,
		`if stm.Get("seats/12a")`:       `if stm.Get(seat)`,
		`"seats/12a", "order 42"`:       `seat, fmt.Sprint(i)`,
		`owner = stm.Get("seats/12a")`:  `owner = stm.Get(seat)`,
		`"the seat belongs to", owner)`: `owner) }`,
	}, "no other session holds this lock\nhost-1 leads\n" + countTo1000("%d\n") + "shipping order 42\n"},
}

func countTo1000(format string) string {
	var lines strings.Builder
	for i := range 1000 {
		fmt.Fprintf(&lines, format, i+1)
	}
	return lines.String()
}

func TestExamples_AThousandItems(t *testing.T) {
	examples := newVariant(t)
	for _, row := range thousandItems {
		for _, from := range slices.Sorted(maps.Keys(row.edits)) {
			examples.replace(t, row.example, from, row.edits[from])
		}
		examples.expect(t, row.example, row.output)
	}
	start := examples.build(t)

	for _, row := range thousandItems {
		t.Run(row.example, func(t *testing.T) {
			server := etcdtest.New(t)
			p := start(t, row.example, server.Endpoint(0))

			// On a busy machine, the slowest examples come near the usual limit for a wait.
			require.Eventually(t, func() bool { return !p.exited.Running() }, 3*time.Minute, 10*time.Millisecond)
			p.requireSuccess(t)
			requireNoLeases(t, server)
		})
	}
}
