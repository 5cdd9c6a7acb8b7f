// Command report merges new benchmark results into the published ones, and regenerates the tables
// and the chart of a page from them:
//
//	report -page performance.md [new-results.txt ...]
//
// The published results and the chart are next to the page, with the extensions .txt and .svg. The
// page asks for a table with a pair of comments:
//
//	<!-- table PATTERN UNIT [BASE] -->
//	<!-- end -->
//
// The table has a row for each workload whose name matches the regular expression, and a column for
// each library. Ratios are relative to the library BASE, by default upstream. A block that starts
// with <!-- machine PATTERN --> says when and where the matching workloads ran.
package main

import (
	"flag"
	"log"
	"os"
	"strings"
)

func main() {
	log.SetFlags(0)
	log.SetPrefix("report: ")
	page := flag.String("page", "", "the Markdown `file` to update")
	flag.Parse()
	if *page == "" {
		log.Fatal("-page is required")
	}
	if err := update(*page, flag.Args()); err != nil {
		log.Fatal(err)
	}
}

func update(page string, files []string) error {
	stem := strings.TrimSuffix(page, ".md")
	all, err := read(stem + ".txt")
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
	old, err := os.ReadFile(page)
	if err != nil {
		return err
	}
	text, err := fill(string(old), all)
	if err != nil {
		return err
	}
	if err := all.write(stem + ".txt"); err != nil {
		return err
	}
	if err := os.WriteFile(page, []byte(text), 0o644); err != nil {
		return err
	}
	return writeChart(stem+".svg", all)
}
