// Package stmhistory runs random transactions concurrently, and checks them against the history of the store.
//
// They use all features at once, in virtual time, while connections break, watches lose events, reads reach a member
// that lags, and the store is compacted. These properties have to hold:
//
//   - A transaction that writes is applied once after nil, at most once after ErrCommitUnknown, and otherwise never.
//   - A commit has read the state just before its revision, its guard was true, and it leaves exactly its writes.
//   - At SerializableSnapshot, a commit overwrites no key that was put after its snapshot.
//   - Each attempt at a serializable level, even one that is dropped, sees one revision that is not older than its call.
//   - Retry does not sleep through a change, unless the event was lost.
//
// A seed decides what everybody does, but the scheduler has a say in the order. This plays more seeds than make test:
//
//	go test ./internal/tests/stmhistory -seeds 500
package stmhistory
