package api_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency"
)

func FuzzName(f *testing.F) {
	for _, pair := range [][2]string{{"a", "a/b"}, {"a/b", "a%2Fb"}, {"", "%"}, {"~r", "\xff\n"}} {
		f.Add(pair[0], pair[1])
	}
	f.Fuzz(func(t *testing.T, a, b string) {
		first, second := concurrency.Name("orders", a), concurrency.Name("orders", b)
		require.Equal(t, a == b, first == second)
		require.Regexp(t, `^orders/[-\w.:@%]+ orders/[-\w.:@%]+$`, first+" "+second)
	})
}
