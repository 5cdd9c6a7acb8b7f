// Package stackdump lists the goroutines of the process, and finds the library's among them.
package stackdump

import (
	"reflect"
	"runtime"
	"slices"
	"strings"
)

// Goroutine is an entry of a stack dump.
type Goroutine struct {
	Header string // such as "goroutine 7 [sleep (durable), synctest bubble 1]:"
	Frames string
}

func (g Goroutine) String() string { return g.Header + "\n" + g.Frames }

// ID returns the number of the goroutine.
func (g Goroutine) ID() string {
	id, _, _ := strings.Cut(strings.TrimPrefix(g.Header, "goroutine "), " ")
	return id
}

// OwnID returns the [Goroutine.ID] of the caller. In a dump, nothing else tells apart goroutines that run the same code.
func OwnID() string {
	header := make([]byte, 32)
	return Goroutine{Header: string(header[:runtime.Stack(header, false)])}.ID()
}

// Module is the path of the library's module.
var Module, _, _ = strings.Cut(reflect.TypeFor[Goroutine]().PkgPath(), "/internal/")

// tooling is what the module has besides the library. Listing the library instead would hide its new packages.
var tooling = []string{"/internal/etcdtest", "/internal/tests/", "/internal/tools/"}

// Text returns the stacks of all goroutines.
func Text() string {
	const typicalStack = 2 << 10
	for size := typicalStack * runtime.NumGoroutine(); ; size *= 2 {
		buf := make([]byte, size)
		if n := runtime.Stack(buf, true); n < size {
			return unescape(string(buf[:n]))
		}
	}
}

// unescape restores the dots in the last element of a package's path, which the names of its functions have as %2e.
func unescape(names string) string { return strings.ReplaceAll(names, "%2e", ".") }

// All returns all goroutines.
func All() (all []Goroutine) {
	for stack := range strings.SplitSeq(Text(), "\n\n") {
		header, frames, _ := strings.Cut(stack, "\n")
		all = append(all, Goroutine{header, frames})
	}
	return all
}

// Library returns the goroutines that are in a function of the library, or that one has started. For the exceptions,
// see [InLibrary].
func Library(except ...string) []Goroutine {
	return slices.DeleteFunc(All(), func(g Goroutine) bool {
		for line := range strings.Lines(g.Frames) {
			if InLibrary(strings.TrimPrefix(line, "created by "), except...) {
				return false
			}
		}
		return true
	})
}

// InLibrary reports whether the function with that full name is part of the library. It is not if an exception, such as
// "/internal/member.", follows the module's path in the name.
func InLibrary(function string, except ...string) bool {
	name, inModule := strings.CutPrefix(unescape(function), Module)
	begins := func(prefix string) bool { return strings.HasPrefix(name, prefix) }
	return inModule && (begins(".") || begins("/")) &&
		!slices.ContainsFunc(tooling, begins) && !slices.ContainsFunc(except, begins)
}
