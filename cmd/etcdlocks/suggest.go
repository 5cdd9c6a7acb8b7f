package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"example.com/etcd/concurrency"
)

// suggest says what the user may have meant by the name of a free lock, or returns "".
func (c command) suggest(ctx context.Context, arg string) (string, error) {
	var notes []string
	for _, name := range spellings(arg) {
		queue, err := concurrency.Inspect(ctx, c.etcd.Client, name)
		if err != nil && !errors.Is(err, rpctypes.ErrPermissionDenied) {
			return "", err
		}
		if slices.ContainsFunc(queue.Participants, participates) {
			notes = append(notes, fmt.Sprintf("A different lock, %s, is in use.", typable(name)))
		}
	}
	if looksLikeEndpoint(arg, c.client.Endpoints) {
		notes = append(notes, printable(arg)+" was taken for the name of a lock. Separate endpoints with commas.")
	}
	return strings.Join(notes, " "), nil
}

// spellings returns the other names that arg may stand for: with the escapes of [concurrency.Name],
// without the escapes of logs and metrics, and with or without a leading slash.
func spellings(arg string) []string {
	path := strings.TrimPrefix(arg, "/")
	escaped := concurrency.Name(strings.Split(path, "/")...)
	names := []string{path, "/" + path, escaped, "/" + escaped}
	for i := range len(arg) - 1 {
		if arg[i] == '/' && i > 0 { // a constant prefix, and an ID that may contain slashes
			names = append(names, arg[:i+1]+concurrency.Name(arg[i+1:]))
		}
	}
	for _, quoted := range []string{arg, `"` + arg + `"`} {
		if name, err := strconv.Unquote(quoted); err == nil {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return slices.DeleteFunc(slices.Compact(names), func(name string) bool { return name == arg })
}

// typable is like [printable], but quotes as bash and zsh do.
func typable(name string) string {
	quoted := printable(name)
	if quoted == name {
		return name
	}
	return "$'" + strings.ReplaceAll(quoted[1:len(quoted)-1], "'", `\'`) + "'"
}

// looksLikeEndpoint tells an address from a name such as "order:4711".
func looksLikeEndpoint(arg string, endpoints []string) bool {
	if !endpointList.MatchString(arg) {
		return false
	}
	host, port, err := net.SplitHostPort(arg)
	if err != nil {
		return strings.Contains(arg, "://")
	}
	samePort := func(endpoint string) bool { return strings.HasSuffix(endpoint, ":"+port) }
	return host == "localhost" || net.ParseIP(host) != nil || slices.ContainsFunc(endpoints, samePort)
}
