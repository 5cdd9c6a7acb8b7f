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

var block = regexp.MustCompile(`(?s)(<!-- drill -->\n)(.*?)(<!-- end -->)`)

// updatePage regenerates the blocks of a page. It leaves the page alone if one of them has no end.
func updatePage(path string, o options, rows []row) error {
	old, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	page := block.ReplaceAllStringFunc(string(old), func(text string) string {
		m := block.FindStringSubmatch(text)
		begin, former, end := m[1], m[2], m[3]
		if strings.Contains(former, "<!--") {
			err = errors.New("the block of the drill has no end of its own")
		}

		var content strings.Builder
		printOverview(&content, o, rows)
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
