package api_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency"
)

// If the format changes, processes of two releases take different locks for one name.
func TestName_KeepsItsFormat(t *testing.T) {
	const unescaped = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_.:@"
	for b := range 256 {
		part, want := string([]byte{byte(b)}), fmt.Sprintf("%%%02X", b)
		if strings.Contains(unescaped, part) {
			want = part
		}
		require.Equal(t, want, concurrency.Name(part))
	}
	require.Equal(t, "a/%/b%2Fc", concurrency.Name("a", "", "b/c"))
}
