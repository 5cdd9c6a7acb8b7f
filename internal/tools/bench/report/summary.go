package main

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

var summaryBlock = regexp.MustCompile(`(?s)(<!-- summary ([^\n]+)\n(.*?)-->\n).*?(<!-- end -->)`)

// fillSummaries regenerates the summaries of a page.
func fillSummaries(page string, all workloads) (string, error) {
	var errs []error
	page = summaryBlock.ReplaceAllStringFunc(page, func(old string) string {
		m := summaryBlock.FindStringSubmatch(old)
		begin, libs, rows, end := m[1], strings.Fields(m[2]), m[3], m[4]
		var out strings.Builder
		fmt.Fprintf(&out, "| | %s |\n|---|---:|%s\n", summaryHeads(libs), strings.Repeat("---:|", len(libs)))
		for spec := range strings.Lines(rows) {
			row, err := summaryRow(spec, libs, all)
			errs = append(errs, err)
			out.WriteString(row)
		}
		return begin + "\n" + out.String() + "\n" + end
	})
	return page, errors.Join(errs...)
}

// summaryHeads returns the heads of the columns with figures. The library "here" runs the same calls
// as upstream. The others are ways to lock, which are compared with upstream's Mutex.
func summaryHeads(libs []string) string {
	if slices.Equal(libs, []string{"here"}) {
		return "upstream | this package"
	}
	return "upstream's `Mutex` | `" + strings.Join(libs, "` | `") + "`"
}

// summaryRow returns the row for a line of the form "PATTERN UNIT label".
func summaryRow(spec string, libs []string, all workloads) (string, error) {
	fields := strings.Fields(spec)
	if len(fields) < 3 {
		return "", fmt.Errorf("the row %q needs a pattern, a unit and a label", strings.TrimSpace(spec))
	}
	pattern, err := regexp.Compile(fields[0])
	if err != nil {
		return "", err
	}
	ws := all.matching(pattern)
	if len(ws) != 1 {
		return "", fmt.Errorf("%s matches %d workloads instead of one", pattern, len(ws))
	}
	unit, label := fields[1], strings.Join(fields[2:], " ")
	cells := []string{label, cell(ws[0], "upstream", unit, "upstream")}
	for _, lib := range libs {
		cells = append(cells, cell(ws[0], lib, unit, "upstream"))
	}
	return "| " + strings.Join(cells, " | ") + " |\n", nil
}
