// Package docs tests the pages and the examples: every program works when it is pasted, and the keys
// have the documented format. The tests that compile programs have the build tag "check", and `make
// doc-examples` runs them.
package docs
