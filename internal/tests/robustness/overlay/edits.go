package overlay

// edit replaces a text that occurs once in a file of the standard library.
type edit struct{ file, old, new string }

// before returns the edit that inserts a text before another.
func before(file, old, text string) edit { return edit{file, old, text + old} }

// after returns the edit that inserts a text after another.
func after(file, old, text string) edit { return edit{file, old, old + text} }

var edits = []edit{
	// One fixed seed decides the order of maps, the cases of select, the numbers of math/rand, and where the heap begins.
	before("runtime/rand.go", "\tglobalRand.state.Init(*seed)\n", "\tclear(seed[:])\n"),

	// Real time stands still, so that neither mutexes nor the garbage collector notice how busy the machine is.
	{"runtime/time_nofake.go", "return nanotime1()", "return 1"},

	// There is only one thread. The monitor would preempt goroutines, and a main goroutine that is locked to its thread
	// would need a second one for the others.
	{"runtime/proc.go", "\tif haveSysmon {\n", "\tif false {\n"},
	{"runtime/proc.go", "\tlockOSThread()\n\n\tif mp != &m0", "\tif mp != &m0"},
	{"runtime/proc.go", "\tneedUnlock = false\n\tunlockOSThread()\n", "\tneedUnlock = false\n"},

	// protobuf asks where the program is, and the length of that path would shift all later allocations.
	{"os/executable.go", "return executable()", "return Args[0], nil"},

	// etcd's package embed reads the routing table when the process starts, and would allocate for each route of the machine.
	after("syscall/netlink_linux.go", "func NetlinkRIB(proto, family int) ([]byte, error) {\n", "\treturn nil, EPERM\n"),

	// etcd lists the open files, and would allocate for each one that the process has inherited. If Go raises the limit on
	// their number, it keeps the old one in memory that would otherwise be reused.
	after("os/file.go", "func Open(name string) (*File, error) {\n",
		"\tif name == \"/proc/self/fd\" {\n\t\treturn nil, ErrPermission\n\t}\n"),
	{"syscall/rlimit.go", "origRlimitNofile.Store(&lim)", ""},

	// Virtual time moves while goroutines wait for a mutex, because its holder may wait for the network, or pause.
	after("runtime/runtime2.go", "var isIdleInSynctest = [len(waitReasonStrings)]bool{\n",
		"\twaitReasonSyncMutexLock: true, waitReasonSyncRWMutexLock: true, waitReasonSyncRWMutexRLock: true,\n"),

	// A mutex calls its hooks.
	before("runtime/proc.go", "\nfunc goyield_m(", "\nfunc MaySleep() bool { return getg().bubble != nil && getg().m.locks == 0 }\n"),
	after("sync/mutex.go", "import (\n", "\t\"internal/runtime/sys\"\n"),
	after("sync/mutex.go", "func (m *Mutex) Lock() {\n", "\tcallHook(beforeLock, sys.GetCallerPC())\n"),
	after("sync/mutex.go", "\tm.mu.Unlock()\n", "\tcallHook(afterUnlock, sys.GetCallerPC())\n"),

	// The network can be replaced.
	after("net/dial.go", "func (d *Dialer) DialContext(ctx context.Context, network, address string) (Conn, error) {\n",
		"\tif overlayDial != nil {\n\t\treturn overlayDial(ctx, address)\n\t}\n"),
	after("net/dial.go", "func (lc *ListenConfig) Listen(ctx context.Context, network, address string) (Listener, error) {\n",
		"\tif overlayListen != nil {\n\t\treturn listenDisguised(address)\n\t}\n"),

	// etcd insists that a listener accepts a *TCPConn, and turns on its keepalives.
	after("net/tcpsock.go", "type TCPConn struct {\n", "\tdisguised Conn\n"),
	{"net/tcpsock.go", "&TCPConn{conn{fd}}", "&TCPConn{conn: conn{fd}}"},
	after("net/tcpsock.go", "SetKeepAlive(keepalive bool) error {\n", "\tif c.disguised != nil {\n\t\treturn nil\n\t}\n"),
	after("net/tcpsock.go", "SetKeepAlivePeriod(d time.Duration) error {\n", "\tif c.disguised != nil {\n\t\treturn nil\n\t}\n"),
}

// hooks is how go:linkname spells this package.
const hooks = "example.com/etcd/concurrency/internal/tests/robustness/overlay"

// syncHooks is a further file of the package sync.
const syncHooks = `package sync

import (
	"runtime"
	_ "unsafe"
)

//go:linkname active ` + hooks + `.Active
var active = true

//go:linkname beforeLock ` + hooks + `.BeforeLock
var beforeLock func(uintptr)

//go:linkname afterUnlock ` + hooks + `.AfterUnlock
var afterUnlock func(uintptr)

func callHook(hook func(uintptr), caller uintptr) {
	if hook != nil && runtime.MaySleep() {
		hook(caller)
	}
}
`

// netHooks is a further file of the package net.
const netHooks = `package net

import (
	"context"
	"time"
	_ "unsafe"
)

//go:linkname overlayDial ` + hooks + `.Dial
var overlayDial func(context.Context, string) (Conn, error)

//go:linkname overlayListen ` + hooks + `.Listen
var overlayListen func(string) (Listener, error)

func listenDisguised(address string) (Listener, error) {
	l, err := overlayListen(address)
	if err != nil {
		return nil, err
	}
	return disguisingListener{l}, nil
}

type disguisingListener struct{ Listener }

func (l disguisingListener) Accept() (Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &TCPConn{disguised: c}, nil
}

func (c *TCPConn) actual() Conn {
	if c.disguised != nil {
		return c.disguised
	}
	return &c.conn
}

func (c *TCPConn) Read(b []byte) (int, error)         { return c.actual().Read(b) }
func (c *TCPConn) Write(b []byte) (int, error)        { return c.actual().Write(b) }
func (c *TCPConn) Close() error                       { return c.actual().Close() }
func (c *TCPConn) LocalAddr() Addr                    { return c.actual().LocalAddr() }
func (c *TCPConn) RemoteAddr() Addr                   { return c.actual().RemoteAddr() }
func (c *TCPConn) SetDeadline(t time.Time) error      { return c.actual().SetDeadline(t) }
func (c *TCPConn) SetReadDeadline(t time.Time) error  { return c.actual().SetReadDeadline(t) }
func (c *TCPConn) SetWriteDeadline(t time.Time) error { return c.actual().SetWriteDeadline(t) }
`
