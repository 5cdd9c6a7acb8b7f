package main

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

var block = regexp.MustCompile(`(?s)(<!-- (table|machine) (\S+) ?(\S*) ?(\S*) -->\n).*?(<!-- end -->)`)

// fill regenerates the blocks of a page.
func fill(page string, all workloads) (string, error) {
	page, err := fillSummaries(page, all)
	errs := []error{err}
	page = block.ReplaceAllStringFunc(page, func(old string) string {
		m := block.FindStringSubmatch(old)
		begin, kind, unit, base, end := m[1], m[2], m[4], cmp.Or(m[5], "upstream"), m[6]
		pattern, err := regexp.Compile(m[3])
		if err != nil {
			errs = append(errs, err)
			return old
		}
		ws := all.matching(pattern)
		switch {
		case len(ws) == 0:
			return begin + end
		case kind == "machine":
			return begin + "\n" + machines(ws) + "\n" + end
		default:
			return begin + "\n" + table(ws, unit, base) + "\n" + end
		}
	})
	return page, errors.Join(errs...)
}

// machines lists the distinct conditions under which the workloads ran.
func machines(ws workloads) string {
	var lines []string
	for _, w := range ws {
		var facts []string
		for _, key := range []string{"date", "cpu", "cores", "goos", "go", "etcd", "zookeeper", "redis", "rounds", "window"} {
			if value := strings.TrimSpace(w.results[0].GetConfig(key)); value != "" {
				facts = append(facts, key+": "+value)
			}
		}
		if line := "* " + strings.Join(facts, ", ") + "\n"; !slices.Contains(lines, line) {
			lines = append(lines, line)
		}
	}
	return strings.Join(lines, "")
}

func table(ws workloads, unit, base string) string {
	keys, libs := rowKeys(ws), ws.libraries(base)
	head := slices.Concat(keys, libs)
	repeated := len(ws[0].sample(libs[0], unit)) > 1
	if repeated {
		head = append(head, "spread")
	}
	var out strings.Builder
	fmt.Fprintf(&out, "| %s |\n|%s%s\n", strings.Join(head, " | "),
		strings.Repeat("---|", len(keys)), strings.Repeat("---:|", len(head)-len(keys)))
	for _, w := range ws {
		var row []string
		for _, key := range keys {
			row = append(row, strings.ReplaceAll(parameter(w.results[0], key), "_", " "))
		}
		for _, lib := range libs {
			row = append(row, cell(w, lib, unit, base))
		}
		if repeated {
			row = append(row, fmt.Sprintf("±%.0f%%", 100*spread(w, libs, unit)))
		}
		fmt.Fprintf(&out, "| %s |\n", strings.Join(row, " | "))
	}
	return out.String()
}

// rowKeys returns the parameters that tell the workloads apart, or all of a single workload.
func rowKeys(ws workloads) (keys []string) {
	for _, part := range strings.Split(ws[0].name, "/")[1:] {
		key, value, _ := strings.Cut(part, "=")
		differs := func(w workload) bool { return parameter(w.results[0], key) != value }
		if len(ws) == 1 || slices.ContainsFunc(ws, differs) {
			keys = append(keys, key)
		}
	}
	return keys
}

func cell(w workload, lib, unit, base string) string {
	values, baseValues := w.sample(lib, unit), w.sample(base, unit)
	if len(values) == 0 {
		return "–"
	}
	v := median(values)
	if lib == base || len(baseValues) == 0 || median(baseValues) == 0 {
		return format(v, unit)
	}
	return fmt.Sprintf("%s (%s×)", format(v, unit), format(v/median(baseValues), ""))
}

// spread returns the largest relative distance of a round from the median. If there are several
// libraries, it compares their ratios to the first, from which the speed of the machine cancels out.
func spread(w workload, libs []string, unit string) (largest float64) {
	base := w.sample(libs[0], unit)
	for _, lib := range libs {
		values := w.sample(lib, unit)
		if len(libs) > 1 && len(values) == len(base) && !slices.Contains(base, 0) {
			for i := range values {
				values[i] /= base[i]
			}
		}
		if len(values) > 0 && median(values) != 0 {
			m := median(values)
			largest = max(largest, slices.Max(values)/m-1, 1-slices.Min(values)/m)
		}
	}
	return largest
}

// round keeps two significant digits, because a third would be noise.
func round(v float64) float64 {
	rounded, _ := strconv.ParseFloat(fmt.Sprintf("%.2g", v), 64) // always a valid number
	return rounded
}

func format(v float64, unit string) string {
	suffix := ""
	switch {
	case strings.Contains(unit, "sec"):
		v, suffix = v*1e3, " ms"
	case strings.Contains(unit, "B") && math.Abs(v) >= 1e6:
		v, suffix = v/1e6, " MB"
	case strings.Contains(unit, "B"):
		v, suffix = v/1e3, " kB"
	}
	return strconv.FormatFloat(round(v), 'f', -1, 64) + suffix
}
