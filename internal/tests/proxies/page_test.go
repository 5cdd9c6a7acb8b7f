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

// documentedTTL returns the least TTL that the page allows behind one address, in seconds: the only one in bold.
func documentedTTL(t *testing.T) int {
	t.Helper()
	ttl, err := strconv.Atoi(documented(t, `\*\*[^*\n]*TTL[^*\n]*?(\d+) s[^*\n]*\*\*`))
	require.NoError(t, err)
	return ttl
}

// documentedBlock returns the page's block for a proxy.
func documentedBlock(t *testing.T, name string) string {
	t.Helper()
	return documented(t, "(?s)```"+name+"\n(.*?)```")
}

// withTLS applies the diff that follows the proxy's block on the page, with the files of c in place of the page's.
func withTLS(t *testing.T, block, name string, c certs) string {
	t.Helper()
	diff := documented(t, "(?s)```"+name+"\n.*?```diff\n(.*?)```")
	sign := regexp.MustCompile(`(?m)^[-+]`)
	for hunk := range strings.SplitSeq(strings.TrimSpace(diff), "\n\n") {
		removed, added, _ := strings.Cut(hunk, "\n+")
		removed, added = sign.ReplaceAllString(removed, ""), sign.ReplaceAllString(added, "")
		require.Equal(t, 1, strings.Count(block, removed), "matches of %q in the block", removed)
		block = strings.Replace(block, removed, added, 1)
	}
	return strings.ReplaceAll(block, "/etc/etcd", string(c))
}

// withAddresses puts the addresses of the test in place of the page's.
func withAddresses(t *testing.T, block, listen string, endpoints []string) string {
	t.Helper()
	addresses := map[string]string{"192.0.2.10:2379": listen}
	for i, endpoint := range endpoints {
		_, addresses[fmt.Sprintf("192.0.2.%d:2379", i+1)], _ = strings.Cut(endpoint, "://")
	}

	block = regexp.MustCompile(`\S*:\d+`).ReplaceAllStringFunc(block, func(address string) string {
		require.Contains(t, addresses, address, "the block has an unknown or repeated address")
		replacement := addresses[address]
		delete(addresses, address)
		return replacement
	})
	require.Empty(t, addresses, "the block lacks an address")
	return block
}
