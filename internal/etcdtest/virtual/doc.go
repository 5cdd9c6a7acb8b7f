// Package virtual runs programs against a real etcd server in virtual time.
//
// [Run] opens a bubble of testing/synctest: time stands still while anybody in it
// has work to do, and jumps to the next timer when all wait. So an hour of leases, pauses and
// late answers takes seconds. The server is etcd's own, with raft, log, store, leases
// and watches; the clients are client/v3's own, watchers and repeated calls included. Only what
// lies between them is made here: a [Network] for each client, with faults that have names and
// rates. No port is opened, and no connection is ever seen to fail: gRPC believes that it is idle.
//
// # Seeds
//
// Every decision of a network comes from the seed. Unless [Options.Coincide] is set, no two messages arrive at one
// instant, so the seed also decides their order. It does not decide Raft's election timeouts, when garbage
// is collected, which ready case a select takes, the order of a map, and the order of
// timers and goroutines of one instant. So a test must pass whichever way those fall.
// internal/tests/robustness/sim decides them too, with an overlay of Go's runtime, so that its seeds replay exactly.
// Under that overlay, [Options.RealTime] and [Options.Still] have no effect.
//
// # Rules inside a bubble
//
// Channels, timers and contexts that are waited for have to be made inside. Every goroutine
// has to end before the function given to [Run] returns, but for those of the server, the
// clients, the networks and the library, which Run ends. Failures are told to [Bubble.T].
package virtual
