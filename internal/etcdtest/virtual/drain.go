package virtual

import (
	"regexp"
	"runtime/debug"
	"slices"
	"strings"
	"testing/synctest"
	"time"

	"example.com/etcd/concurrency/internal/etcdtest/stackdump"
)

// drainLimit is how long, in virtual time, the library's goroutines may outlive their clients.
const drainLimit = time.Minute

var (
	libraryFrame = regexp.MustCompile(
		`(?m)^(` + regexp.QuoteMeta(stackdump.Module) + `(\.|/internal/)|go\.etcd\.io/|google\.golang\.org/grpc)`)
	testFrame = regexp.MustCompile(`(?m)^.*\n.*_test\.go:.*$`)
)

// drain lets time pass until the library's goroutines have exited, and returns the goroutines that are left. Some wait
// for a timer first, but synctest stops the clock and reports a deadlock when the test ends. A fixed sleep would fire
// the test's own timers needlessly, and hide goroutines that the test leaks.
func drain() []goroutine {
	label := ownLabel()
	deadline := time.Now().Add(drainLimit)
	for pause := 100 * time.Millisecond; ; pause *= 2 {
		synctest.Wait()
		left := slices.DeleteFunc(goroutines(label), goroutine.runsTest)
		if !slices.ContainsFunc(left, goroutine.needsTime) || time.Until(deadline) <= 0 {
			return left
		}
		time.Sleep(min(pause, time.Until(deadline)))
	}
}

// panicking reports whether a cleanup runs after a panic of the test or of another cleanup. recover can't tell, because
// a cleanup is not a deferred call.
func panicking() bool {
	// A later Goexit, as by t.Fatal in a deferred call, has ended the panic, although its frame is still on the stack.
	sinceGoexit, _, _ := strings.Cut(string(debug.Stack()), "\nruntime.Goexit(")
	return strings.Contains(sinceGoexit, "\npanic(")
}

// runsTest reports whether g is the test's main goroutine, or one by which synctest waits for that.
func (g goroutine) runsTest() bool { return strings.Contains(g.Frames, "testing/synctest.") }

// needsTime reports whether g is inside this module, etcd or gRPC, and may get out as time passes.
func (g goroutine) needsTime() bool {
	return libraryFrame.MatchString(testFrame.ReplaceAllString(g.Frames, "")) && !g.awaitsRelease()
}

// awaitsRelease reports whether g belongs to a Locks and waits for its holders, or is a call of Close that waits for that.
func (g goroutine) awaitsRelease() bool {
	pool := stackdump.Module + "/internal/broker.(*pool)."
	if strings.Contains(g.Frames, pool+"close(") {
		return true
	}
	return strings.Contains(g.Header, "[sync.WaitGroup.Wait") && strings.Contains(g.Frames, pool)
}

// allAwaitRelease reports whether goroutines are left, but only because locks were not released.
func allAwaitRelease(left []goroutine) bool {
	return len(left) > 0 && !slices.ContainsFunc(left, func(g goroutine) bool { return !g.awaitsRelease() })
}
