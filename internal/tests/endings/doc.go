// Package endings tries every order in which a process can end its work: it cancels its contexts, closes or orphans
// its session, and closes its client.
//
// To keep the rows few, long orders and kinds that share most of their code have fewer variants; see rows_test.go.
//
// Each row is one process with one call, in virtual time, while a rival on another client waits for the same name.
// No row has an expected result of its own. The same few rules judge all of them, and a row may break a rule only
// because of a limit that a page states.
//
// The kinds of calls are in kinds_test.go, the rows in rows_test.go, the rules in rules_test.go, and the limits in
// accepted_test.go. By default the test plays a fixed sample of the rows. With the flag -all, as in make endings, it
// plays all of them, and also fails for a limit that no row needs. The flag -rows selects them by a regular expression:
//
//	go test ./internal/tests/endings -v -rows 'RunLeader, holding, etcd away'
package endings
