// Command report merges new benchmark results into the published ones, and regenerates a chart and
// the tables of pages from them:
//
//	report -results published.txt -chart chart.svg [-page page.md]... [new-results.txt ...]
//
// A page asks for a table with a pair of comments:
//
//	<!-- table PATTERN UNIT [BASE] -->
//	<!-- end -->
//
// The table has a row for each workload whose name matches the regular expression, and a column for
// each library. Ratios are relative to the library BASE, by default upstream. A block that starts
// with <!-- machine PATTERN --> says when and where the matching workloads ran.
//
// A summary compares some libraries with upstream in a few rows. Each pattern has to match exactly one
// workload:
//
//	<!-- summary LIBRARY...
//	PATTERN UNIT the label of the row
//	-->
//	<!-- end -->
//
// The libraries are either ways to lock, such as Locks.Do, or only "here", for this package as a whole.
package main

import (
	"flag"
	"fmt"
	"log"
	"os"
)

// publication names the files that the command keeps up to date.
type publication struct {
	results, chart string
	pages          []string
}

func main() {
	log.SetFlags(0)
	log.SetPrefix("report: ")
	var p publication
	flag.StringVar(&p.results, "results", "", "the `file` with the published results")
	flag.StringVar(&p.chart, "chart", "", "the SVG `file` to write")
	flag.Func("page", "a Markdown `file` to update; may be repeated", func(page string) error {
		p.pages = append(p.pages, page)
		return nil
	})
	flag.Parse()
	if p.results == "" || p.chart == "" {
		log.Fatal("-results and -chart are required")
	}
	if err := p.update(flag.Args()); err != nil {
		log.Fatal(err)
	}
}

// update adds the results in the files. If they or a page are invalid, it writes nothing.
func (p publication) update(files []string) error {
	all, err := read(p.results)
	if err != nil && !os.IsNotExist(err) {
		return err
	}
	for _, file := range files {
		newer, err := read(file)
		if err != nil {
			return err
		}
		all = all.merge(newer)
	}
	texts := make([]string, len(p.pages))
	for i, page := range p.pages {
		old, err := os.ReadFile(page)
		if err != nil {
			return err
		}
		if texts[i], err = fill(string(old), all); err != nil {
			return fmt.Errorf("%s: %w", page, err)
		}
	}
	if err := all.write(p.results); err != nil {
		return err
	}
	for i, page := range p.pages {
		if err := os.WriteFile(page, []byte(texts[i]), 0o644); err != nil {
			return err
		}
	}
	return writeChart(p.chart, all)
}
