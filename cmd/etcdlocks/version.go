package main

import (
	"cmp"
	"fmt"
	"runtime"
	"runtime/debug"
)

// version returns the output of -version. The go command records the module's tag or commit, unless it
// builds without version control. build may be nil.
func version(build *debug.BuildInfo) string {
	module := ""
	if build != nil {
		module = build.Main.Version
	}
	return fmt.Sprintf("etcdlocks %s, built with %s\n", cmp.Or(module, "(devel)"), runtime.Version())
}
