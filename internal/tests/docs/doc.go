// Package docs has the tests of the pages and of the examples: every program works when it is pasted.
package docs
