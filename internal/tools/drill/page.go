package main

import (
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"strings"
)

var block = regexp.MustCompile(`(?s)(<!-- drill ([^\n]*)-->\n)(.*?)(<!-- end -->)`)

// updatePage regenerates the blocks of a page. It leaves the page alone if one of them can't be filled.
func updatePage(path string, o options, rows []row) error {
	old, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	page := block.ReplaceAllStringFunc(string(old), func(text string) string {
		m := block.FindStringSubmatch(text)
		begin, names, former, end := m[1], strings.Fields(m[2]), m[3], m[4]
		var content strings.Builder
		switch {
		case strings.Contains(former, "<!--"):
			err = errors.Join(err, fmt.Errorf("%s has no end of its own", strings.TrimSpace(begin)))
		case len(names) == 0:
			printOverview(&content, o, rows)
		default:
			err = errors.Join(err, printSummary(&content, names, o, rows))
		}
		return begin + "\n" + content.String() + "\n" + end
	})
	if err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	return os.WriteFile(path, []byte(page), 0o600)
}

// printOverview writes one table with the main results of the first load, without the harmless events.
func printOverview(out io.Writer, o options, rows []row) {
	fmt.Fprintf(out, legend, o.length.Seconds(), timeout.Seconds(), ttl)
	fmt.Fprintf(out, leftHeldLegend+takenLateLegend+"\n**%s**\n\n", grace.Seconds(), o.loads[0].title)
	fmt.Fprintln(out, "| event | service uses | failed calls | p99 | locks lost | locks left held | taken late |\n|---|---|--:|--:|--:|--:|--:|")
	shown := slices.DeleteFunc(slices.Clone(rows), func(r row) bool { return r.event.harmless || r.load != o.loads[0] })
	for i, r := range shown {
		fmt.Fprintf(out, "| %s | %s | %d | %s | %d | %d | %d |\n", eventTitle(shown, i), r.subject.title,
			r.failedAcquisitions+r.failedWork, formatLatency(r.p99()), r.locksLost, r.leftHeld, r.takenLate)
	}
	printFooter(out, rows)
}

// printSummary writes a table for each of the named events, with the failed calls and the locks that were
// lost, left held or taken late under the first load.
func printSummary(out io.Writer, names []string, o options, rows []row) error {
	for i, name := range names {
		if i > 0 {
			fmt.Fprintln(out)
		}

		ofEvent := slices.DeleteFunc(slices.Clone(rows), func(r row) bool { return r.event.name != name || r.load != o.loads[0] })
		if len(ofEvent) == 0 {
			return fmt.Errorf("no results for the event %q", name)
		}
		first := ofEvent[0]
		fmt.Fprintf(out, "| %s | failed calls of %d | locks lost | locks left held | taken late |\n", first.event.title, len(first.latencies))
		fmt.Fprintln(out, "|---|--:|--:|--:|--:|")
		for _, r := range ofEvent {
			fmt.Fprintf(out, "| %s | %d | %d | %d | %d |\n", r.subject.title, r.failedAcquisitions+r.failedWork, r.locksLost, r.leftHeld, r.takenLate)
		}
	}
	return nil
}
