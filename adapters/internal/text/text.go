// Package text turns names and keys, which may be any bytes, into the UTF-8 that Prometheus and
// OpenTelemetry require.
package text

import (
	"strconv"
	"strings"
	"unicode/utf8"
)

// Valid returns a copy of s if it is valid UTF-8, and otherwise s with Go escapes such as \xff.
func Valid(s string) string {
	if utf8.ValidString(s) {
		return strings.Clone(s)
	}
	quoted := strconv.Quote(s)
	return quoted[1 : len(quoted)-1]
}
