package main

import (
	"runtime"
	"runtime/debug"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestVersion(t *testing.T) {
	suffix := ", built with " + runtime.Version() + "\n"
	require.Equal(t, "etcdlocks v1.2.3"+suffix, version(&debug.BuildInfo{Main: debug.Module{Version: "v1.2.3"}}))
	require.Equal(t, "etcdlocks (devel)"+suffix, version(nil))
}

func TestVersion_NeedsNoNameAndNoConnection(t *testing.T) {
	t.Setenv("ETCDCTL_CACERT", "/does/not/exist")
	t.Setenv("ETCDCTL_COMMAND_TIMEOUT", "no")
	require.Regexp(t, `^etcdlocks \S+, built with go`, mustRun(t, "--version"))
}
