package main

import "testing"

func TestResolve(t *testing.T) {
	t.Setenv("HOME", "/home/kim")
	for path, want := range map[string]string{
		"/srv/go proxy": "/srv/go proxy",
		"../go proxy":   "/src/go proxy",
		"~/go proxy":    "/home/kim/go proxy",
		"~":             "/home/kim",
	} {
		if got, err := resolve("/src/checkout", path); got != want || err != nil {
			t.Errorf("resolve(%q) = %q, %v; want %q", path, got, err, want)
		}
	}
}
