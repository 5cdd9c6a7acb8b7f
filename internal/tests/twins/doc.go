// Package twins compares what a program gets from this package, and what it costs etcd, with its twin that uses upstream's.
//
// It has two tables. Each run has a real server in virtual time to itself, and clients of one kind (clients_test.go) behind
// a gateway (gateway_test.go), which counts what they send (meter_test.go). The suite checks neither exclusion nor speed,
// and etcd has only one member.
//
// These commands play a sample, all cells, and a part of each table with its figures:
//
//	go test ./internal/tests/twins
//	go test ./internal/tests/twins -all
//	go test ./internal/tests/twins -all -v -run TestTwins/outage/wrapper
//	go test ./internal/tests/twins -all -v -run TestLoad/noquorum/wait-1/100
//
// # TestTwins: how calls end
//
// A program is a few processes that serve calls with a lock, an election or a transaction (programs_test.go). A run takes
// all programs through one condition, such as an outage (conditions_test.go), with one package (run_test.go). It counts
// how the calls end (process_test.go), and what is left afterwards. A cell is one program under one condition with one
// kind of client.
//
// A cell that passes can still be worse than upstream's. The limits (verdict_test.go) are wide, because the two runs meet
// a fault at different points of their calls. They catch a cost that grows with the calls or with time, and allow:
//
//   - a quarter fewer successes than upstream's, but under the condition "healthy" no fewer
//   - twice the requests and logins for each call, and a few more requests for each call that has failed
//   - twice the streams, and one more for each call
//   - a few more late calls, missed values and kept contexts, and 200 more requests in the idle half hour
//   - no more panics, and no more keys left
//
// Successes, requests, logins and streams also have a small constant margin.
//
// There is one exception. With WithLease, upstream's NewSession sends no request, whereas ours waits until etcd has
// confirmed the lease. So calls of the program "lease" overrun their deadline while etcd is down, which makes ten cells
// worse: those of the two conditions with a downtime. Only that wait is excused, and only up to
// [condition.longestLeaseWait], which is at most a TTL. Every other limit applies to these cells too. They fail if they
// don't need the exception, so that it can't outlive its reason.
//
// # TestLoad: what a fault costs etcd
//
// A cell is one client with n = 10 or 100 calls of one activity, such as waiting (activities_test.go), under one fault
// (faults_test.go). The fault lasts three minutes, of which the last is measured (trial_test.go). If U is upstream's
// figure, or 0 for an API that upstream lacks, the limits (limits_test.go) are:
//
//	messages: requests, new watches, new streams and logins   U + 600 + 10n
//	lines in the client's logger                              U + 600 + 10n
//	open streams                                              16, or 32 behind an interceptor
//	time until all calls have returned and no key is left     U + 5 s
//
// So beyond upstream's load, a client may send ten messages a second, and each call ten a minute. Renewals on an open
// stream don't count. The wait for a recovery ends after a minute, so that limit is void where upstream needs longer.
//
// Four cells have higher limits, which [exceptions] states: 100 calls behind an interceptor, with refused credentials or
// over a quota. They too fail if they clearly don't need their exception.
package twins
