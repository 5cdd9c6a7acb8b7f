// Package compat tests what this module promises beyond upstream's package, case by case, with both
// of them. Each case is written once, against the interfaces of internal/tests/library. The table is
// in table_test.go, and maintainers/compatibility.md explains it.
package compat
