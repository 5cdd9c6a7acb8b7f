package compat

import (
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency/internal/tests/library"
)

// report collects the results of [TestContract].
type report struct {
	mu    sync.Mutex // guards cells
	cells map[cell]tally
}

type cell struct{ id, library string }

type tally struct{ runs, failures int }

func (r *report) add(c cell, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	t := r.cells[c]
	t.runs++
	if err != nil {
		t.failures++
	}
	r.cells[c] = t
}

func (t tally) String() string {
	switch {
	case t.runs == 0:
		return "not run"
	case t.failures == 0:
		return "passes"
	}
	return fmt.Sprintf("fails %d of %d", t.failures, t.runs)
}

// String returns the rows that have run as a Markdown table.
func (r *report) String() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	const format = "| %-3s | %-12s | %-12s | %s |\n"
	var s strings.Builder
	fmt.Fprintf(&s, format, "id", "upstream", "here", "promise")
	fmt.Fprintf(&s, format, "---", "---", "---", "---")
	for _, row := range rows {
		upstream, here := r.cells[cell{row.id, library.Upstream.Name}], r.cells[cell{row.id, library.Here.Name}]
		if upstream.runs+here.runs > 0 {
			fmt.Fprintf(&s, format, row.id, upstream, here, row.promise)
		}
	}
	return s.String()
}

// The page blames upstream for exactly the rows that it fails.
func TestRows_AreDocumented(t *testing.T) {
	page, err := os.ReadFile("../../../maintainers/compatibility.md")
	require.NoError(t, err)

	var failing []string
	for _, r := range rows {
		if slices.ContainsFunc(r.parts, func(p part) bool { return p.upstream != "" }) {
			failing = append(failing, r.id)
		}
	}
	id := regexp.MustCompile(`\b[LESTKB]\d+\b`)
	require.ElementsMatch(t, failing, id.FindAllString(string(page), -1))
}
