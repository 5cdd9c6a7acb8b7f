package main

import (
	"bytes"
	"os"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/perf/benchfmt"
	"golang.org/x/perf/benchmath"
)

// A workload has the results of the benchmarks whose names differ only in the library.
type workload struct {
	name    string
	results []*benchfmt.Result
}

// workloads are in the order in which they first ran.
type workloads []workload

func read(file string) (all workloads, err error) {
	data, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	reader := benchfmt.NewReader(bytes.NewReader(data), file)
	for reader.Scan() {
		switch r := reader.Result().(type) {
		case *benchfmt.SyntaxError:
			return nil, r
		case *benchfmt.Result:
			name, _, _ := strings.Cut(r.Name.String(), "/lib=")
			w := all.entry(name)
			w.results = append(w.results, r.Clone())
		}
	}
	return all, reader.Err()
}

func (ws workloads) write(file string) error {
	var buf bytes.Buffer
	writer := benchfmt.NewWriter(&buf)
	for _, w := range ws {
		for _, r := range w.results {
			if err := writer.Write(r); err != nil {
				return err
			}
		}
	}
	return os.WriteFile(file, buf.Bytes(), 0o644)
}

// entry returns the named workload, after adding it if necessary.
func (ws *workloads) entry(name string) *workload {
	i := slices.IndexFunc(*ws, func(w workload) bool { return w.name == name })
	if i < 0 {
		i = len(*ws)
		*ws = append(*ws, workload{name: name})
	}
	return &(*ws)[i]
}

// merge replaces whole workloads, so that a ratio never compares figures from different runs.
func (ws workloads) merge(newer workloads) workloads {
	for _, w := range newer {
		*ws.entry(w.name) = w
	}
	return ws
}

func (ws workloads) matching(pattern *regexp.Regexp) workloads {
	return slices.DeleteFunc(slices.Clone(ws), func(w workload) bool { return !pattern.MatchString(w.name) })
}

// libraries returns the libraries that were measured, with base first and the others sorted.
func (ws workloads) libraries(base string) (libs []string) {
	for _, w := range ws {
		for _, r := range w.results {
			libs = append(libs, parameter(r, "lib"))
		}
	}
	slices.Sort(libs)
	libs = slices.Compact(libs)
	if i := slices.Index(libs, base); i >= 0 {
		libs = slices.Insert(slices.Delete(libs, i, i+1), 0, base)
	}
	return libs
}

// parameter returns the value of a key=value pair in the name of a benchmark.
func parameter(r *benchfmt.Result, key string) string {
	_, parts := r.Name.Parts()
	for _, part := range parts {
		if value, ok := strings.CutPrefix(string(part), "/"+key+"="); ok {
			return value
		}
	}
	return ""
}

// sample returns the value of each round.
func (w workload) sample(lib, unit string) (values []float64) {
	for _, r := range w.results {
		if v, ok := r.Value(unit); ok && parameter(r, "lib") == lib {
			values = append(values, v)
		}
	}
	return values
}

// median returns the figure that benchstat prints for the values.
func median(values []float64) float64 {
	return benchmath.AssumeNothing.Summary(benchmath.NewSample(values, &benchmath.DefaultThresholds), 0.95).Center
}
