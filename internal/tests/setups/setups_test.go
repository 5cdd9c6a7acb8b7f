package setups

import (
	"os"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"

	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/testsize"
	"example.com/etcd/concurrency/internal/tests/library"
)

// No test here is parallel, because goroutines and memory are measured in the whole process.
func TestMain(m *testing.M) {
	etcdtest.Economize()
	os.Exit(m.Run())
}

// A setup is one way to build or change a client.
type setup struct {
	// name mentions the fields, methods and constructors that the setup covers: see TestTable_IsComplete.
	name   string
	server serverOptions
	// build runs before the program. Unless a step has made a client, one is then made from run.config.
	build []step
	// change happens before the program in one variant, and in its middle in another.
	change step
	// passCtx says that sessions and transactions get the context of the calls, in all variants.
	passCtx bool
	// breaks says that calls fail with upstream's package. In other setups, none may.
	breaks   bool
	accepted []accepted
}

// A variant is how the runs of one comparison get their client.
type variant struct {
	name    string
	build   []step
	midway  step
	passCtx bool
}

func (s setup) variants() []variant {
	if s.change == nil {
		return []variant{{name: "built", build: s.build, passCtx: s.passCtx}}
	}
	variants := []variant{
		{name: "changed before", build: slices.Concat(s.build, []step{connect, s.change}), passCtx: s.passCtx},
		{name: "changed midway", build: s.build, midway: s.change, passCtx: s.passCtx},
	}
	if s.breaks && !s.passCtx { // what still works then depends on whose context a session has
		for _, v := range variants {
			v.name += " WithContext"
			v.passCtx = true
			variants = append(variants, v)
		}
	}
	return variants
}

func TestSetups(t *testing.T) {
	testsize.Large(t)
	for _, s := range setups {
		t.Run(s.name, func(t *testing.T) { serve(t, s.server, s.compare) })
	}
}

// compare runs all programs in all variants with both packages. With -v it prints the accepted differences.
func (s setup) compare(srv *server) {
	t := srv.t
	var upstreamFailures []string
	var theirClients, ourClients closedClients
	kinds := s.allAccepted()
	seen := make([]bool, len(kinds))
	for _, v := range s.variants() {
		for _, p := range programs {
			upstream := srv.play(library.Upstream, v, p)
			here := srv.play(library.Here, v, p)
			theirClients, ourClients = append(theirClients, upstream.client), append(ourClients, here.client)
			upstreamFailures = append(upstreamFailures, upstream.failures()...)
			for _, d := range worse(here, upstream) {
				i := slices.IndexFunc(kinds, func(a accepted) bool { return a.matches(p.name, d) })
				if i < 0 {
					t.Errorf("%s: %s: %s: %s", v.name, p.name, d.what, d.detail)
					continue
				}
				seen[i] = true
				t.Logf("accepted by %s: %s: %s: %s: %s", kinds[i].see, v.name, p.name, d.what, d.detail)
			}
		}
	}
	awaitCollection()
	assert.LessOrEqual(t, ourClients.retained(), theirClients.retained(), "closed clients that are still in memory")
	if s.breaks {
		assert.NotEmpty(t, upstreamFailures, "the row says that calls fail with upstream's package")
	} else {
		assert.Empty(t, upstreamFailures, "the row says that everything works with upstream's package")
	}
	for i, a := range kinds {
		assert.True(t, seen[i] || a.optional, "an accepted difference no longer occurs: %s", a.name)
	}
}
