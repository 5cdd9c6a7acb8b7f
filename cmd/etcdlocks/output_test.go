package main

import (
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency"
)

func TestPrintable(t *testing.T) {
	for text, want := range map[string]string{
		"host 1":                  "host 1",
		"\x1b[31m":                `"\x1b[31m"`,
		"tab\t":                   `"tab\t"`,
		"\xff":                    `"\xff"`,
		"space ":                  `"space "`,
		strings.Repeat("ä", 5000): strings.Repeat("ä", 5000),
	} {
		require.Equal(t, want, printable(text))
	}
}

func TestOutput_UserData(t *testing.T) {
	client := cluster(t)
	name, identity := strings.Repeat("n", 200), strings.Repeat("i", 200)+"\x7f\u009b\u202eä"
	hold(t, openSession(t, client, concurrency.WithIdentity(identity)), name)
	_, err := client.Put(t.Context(), name+"/data", strings.Repeat("d", 200))
	require.NoError(t, err)
	require.Contains(t, mustRun(t, name), "/data = "+strings.Repeat("d", 60)+"…\n")
	for _, args := range [][]string{{name}, {"-prefix", "n"}} {
		text := mustRun(t, args...)
		require.Contains(t, text, name)
		require.Contains(t, text, strconv.Quote(identity))
		require.Contains(t, mustRun(t, append(args, "-json")...), `i\u007f\u009b\u202eä"`)
	}
}

func TestTypable(t *testing.T) {
	for text, want := range map[string]string{
		"":            `""`,
		"locks/ä=1%2": `locks/ä=1%2`,
		"my jobs/$1!": `'my jobs/$1!'`,
		"=jobs":       `'=jobs'`,
		"o'brien":     `'o'\''brien'`,
		"a\n'!\\\xff": `$'a\x0a\x27\x21\x5c\xff'`,
	} {
		require.Equal(t, want, typable(text))
	}
}
