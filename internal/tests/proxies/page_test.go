//go:build check

package proxies

import (
	"fmt"
	"os"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const page = "../../../docs/operations.md"

// documented returns the group of a pattern that has to match the page exactly once.
func documented(t *testing.T, pattern string) string {
	t.Helper()
	text, err := os.ReadFile(page)
	require.NoError(t, err)

	matches := regexp.MustCompile(pattern).FindAllStringSubmatch(string(text), -1)
	require.Len(t, matches, 1, "matches of %q in %s", pattern, page)
	return matches[0][1]
}

// documentedTTL returns the least TTL that the page allows behind one address, in seconds.
func documentedTTL(t *testing.T) int {
	t.Helper()
	ttl, err := strconv.Atoi(documented(t, `TTL of at least (\d+) s`))
	require.NoError(t, err)
	return ttl
}

// documentedBlock returns the page's block for a proxy, with the addresses of the test in place of the page's.
func documentedBlock(t *testing.T, name, listen string, endpoints []string) string {
	t.Helper()
	addresses := map[string]string{"192.0.2.10:2379": listen}
	for i, endpoint := range endpoints {
		addresses[fmt.Sprintf("192.0.2.%d:2379", i+1)] = strings.TrimPrefix(endpoint, "http://")
	}

	block := documented(t, "(?s)```"+name+"\n(.*?)```")
	block = regexp.MustCompile(`\S*:\d+`).ReplaceAllStringFunc(block, func(address string) string {
		require.Contains(t, addresses, address, "the block has an unknown or repeated address")
		replacement := addresses[address]
		delete(addresses, address)
		return replacement
	})
	require.Empty(t, addresses, "the block lacks an address")
	return block
}
