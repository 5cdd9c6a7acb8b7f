// Package fleet tests how the load on etcd grows with the number of processes.
//
// A fleet runs in virtual time, and each of its processes has a client of its own. It goes through phases: it starts, is
// idle, reconnects, and so on. The test plays them with a small and a large fleet, once with this package and once with
// upstream's or with a recipe. It counts requests, watch events, and the keys that etcd visits. This prints the counts:
//
//	go test -v ./internal/tests/fleet
//
// One rule judges all of them: a count grows at most in proportion to the fleet. Only when all processes join or leave
// may it grow faster, if upstream's does too, and it is then at most 5/3 of upstream's.
//
// A new subject is a row in subjects_test.go. The exceptions to the rule are in accepted_test.go.
//
// # Recovery
//
// TestRecovery restarts the members under a fleet with a password, whose logins then wait for the members' CPUs. Fifty
// clients stand for all replicas, and their logins weigh accordingly. With and without the failover options, the fleet
// may need at most 1.5 times upstream's logins and time to recover. The lost sessions are only printed. By default the
// test plays the outages for 1,000 replicas, and this plays all:
//
//	go test -v ./internal/tests/fleet -run TestRecovery -all
package fleet
