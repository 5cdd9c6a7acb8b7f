package compat

import (
	"cmp"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"testing"

	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/testsize"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
	"example.com/etcd/concurrency/internal/tests/library"
)

var wrappedPass = flag.Bool("wrapped", false, "wrap the KV, Lease and Watcher of every client, and run the rows only with this package")

// row is one promise of the contract. maintainers/compatibility.md refers to it by its id.
type row struct {
	id      string
	promise string
	parts   []part
}

var rows = slices.Concat(lockRows, electionRows, sessionRows, transactionRows, kindRows, barrierRows)

// part is one case of a row.
type part struct {
	name string // "" if it is the only one
	// run returns nil if the promise holds, and otherwise an error that says how it is broken.
	run func(*env) error
	// upstream is a substring of that error for upstream's package, or "" if it keeps the promise.
	upstream string
	// upstreamMayHold is set if upstream's failure depends on the scheduler, so that the case can't force it.
	upstreamMayHold bool

	on      server
	isolate isolation

	// Upstream's package runs once, in the first variant. This package runs in all.
	paths []path // nil means all
	form  form
	pairs bool // also run with two handles per session
	// ordinaryOnly is set if the promise is not made for wrapped clients.
	ordinaryOnly bool
}

// dataRace is a failure that only shows with the race detector.
const dataRace = "data race"

// server is what a case needs from etcd.
type server int

const (
	// These two are in virtual time, unless ETCD_BINARY is set.
	anyServer server = iota
	ownServer        // may be compacted and restarted

	realServer // has real connections

	// The others are always embedded, so their cases don't run if ETCD_BINARY is set.
	virtualServer
	threeMembers
	authServer
	customServer // the case starts it
)

// external reports whether the servers are processes of the binary in ETCD_BINARY.
func external() bool { return os.Getenv("ETCD_BINARY") != "" }

func (s server) available() bool { return !external() || s < virtualServer }

func (s server) virtual() bool { return s == virtualServer || !external() && s <= ownServer }

// isolation says which packages run a case in a child process.
type isolation int

const (
	upstreamOnly isolation = iota + 1 // because it crashes or has data races
	bothPackages                      // because the case inspects all goroutines
)

var (
	directPath  = []path{direct}
	remotePaths = []path{direct, namespaced} // for cases that need a connection
)

// variants returns the setups in which this package runs a part. If more than the path varies, it
// returns every second combination, unless TRIALS asks for a long run.
func (p *part) variants() (vs []variant) {
	paths, forms, pairs := p.paths, []form{cmp.Or(p.form, lock)}, []bool{false}
	switch {
	case paths == nil && (external() || *wrappedPass):
		paths = remotePaths
	case paths == nil:
		paths = []path{direct, namespaced, inProcess}
	}
	if p.form == eitherForm {
		forms = []form{lock, candidacy}
	}
	if p.pairs {
		pairs = append(pairs, true)
	}
	all := os.Getenv("TRIALS") != "" || len(forms)*len(pairs) == 1
	for i, path := range paths {
		for j, form := range forms {
			for k, pair := range pairs {
				if all || (i+j+k)%2 == 0 {
					vs = append(vs, variant{path, form, pair, *wrappedPass})
				}
			}
		}
	}
	return vs
}

// phase returns when a part runs. The phases run one after the other, so that cases in virtual
// time, which use all CPU time they can get, don't delay those in real time.
func (p *part) phase() string {
	if p.on.virtual() {
		return "virtual"
	}
	return "real"
}

// TestContract runs every row with upstream's package, which must behave as the row says, and with
// this one, which must keep the promise in every variant. With -v it prints a table of the results.
func TestContract(t *testing.T) {
	testsize.Large(t)
	results := &report{cells: map[cell]tally{}}
	for _, phase := range []string{"virtual", "real"} {
		t.Run(phase, func(t *testing.T) {
			for _, r := range rows {
				for _, p := range r.parts {
					if p.phase() == phase && p.on.available() && (!p.ordinaryOnly || !*wrappedPass) {
						t.Run(r.id+"/"+cmp.Or(p.name, "all"), func(t *testing.T) { p.test(t, r, results) })
					}
				}
			}
		})
	}
	if testing.Verbose() {
		fmt.Print(results)
	}
}

// test runs a part with both packages.
func (p *part) test(t *testing.T, r row, results *report) {
	t.Parallel()
	start := func(lib library.Library, v variant) {
		t.Run(lib.Name+" "+v.String(), func(t *testing.T) {
			t.Parallel()
			err := p.once(t, lib, v, r)
			results.add(cell{r.id, lib.Name}, err)
			p.judge(t, lib, err)
		})
	}
	variants := p.variants()
	if !*wrappedPass && (raceEnabled || p.upstream != dataRace) {
		start(library.Upstream, variants[0])
	}
	for _, v := range variants {
		start(library.Here, v)
	}
}

// judge compares a result with the row.
func (p *part) judge(t *testing.T, lib library.Library, err error) {
	switch {
	case ours(lib) && err != nil:
		t.Errorf("does not hold here: %v", err)
	case ours(lib):
	case p.upstreamMayHold && err == nil:
	case p.upstream == "" && err != nil:
		t.Errorf("the row says that upstream holds; it fails: %v", err)
	case p.upstream != "" && err == nil:
		t.Errorf("the row says that upstream fails, %q; it holds", p.upstream)
	case p.upstream != "" && !strings.Contains(err.Error(), p.upstream):
		t.Errorf("the row says that upstream fails, %q; it fails in another way: %v", p.upstream, err)
	}
}

// once runs a part in one variant.
func (p *part) once(t *testing.T, lib library.Library, v variant, r row) (err error) {
	switch {
	case p.isolate == bothPackages, p.isolate == upstreamOnly && !ours(lib):
		return p.inChild(t, lib, v, r)
	case p.on.virtual():
		virtual.Run(t, virtual.Options{Seed: rand.Uint64()}, func(b *virtual.Bubble) {
			err = p.run(newVirtualEnv(b, lib, v))
		})
		return err
	}
	return p.run(newEnv(t, lib, v, p))
}

// parallel is how many cases run at the same time: they mostly wait, many of them for a cluster.
const parallel = 40

// TestMain lets more cases run at the same time than there are processors.
func TestMain(m *testing.M) {
	flag.Parse()
	etcdtest.Economize()
	etcdtest.SetDefaultParallel(parallel)
	code := m.Run()
	closeClusters()
	os.Exit(code)
}
