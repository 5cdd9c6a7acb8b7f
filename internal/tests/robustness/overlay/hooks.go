package overlay

import (
	"context"
	"net"
)

// The edited standard library links to these variables by their names. Without the overlay, setting them has no effect.
var (
	// Active is true in a program that was built with the overlay.
	Active bool

	// BeforeLock is called when a goroutine of a bubble is about to lock a [sync.Mutex]. It gets the return address of
	// that call, and may sleep.
	BeforeLock func(caller uintptr)

	// AfterUnlock is like BeforeLock, for a mutex that was just unlocked.
	AfterUnlock func(caller uintptr)

	// Dial replaces all dialing of the package net.
	Dial func(ctx context.Context, address string) (net.Conn, error)

	// Listen replaces all listening of the package net.
	Listen func(address string) (net.Listener, error)
)
