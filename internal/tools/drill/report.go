package main

import (
	"errors"
	"fmt"
	"io"
	"log"
	"maps"
	"os"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/version"
)

const legend = `Each event lasts %g s. A call waits up to %g s for a lock, and then has as long for one guarded write, its work.
p99 is the time within which 99%% of the calls returned, failed ones included. Meanwhile, an idle replica holds
a lock and leads an election, with a TTL of %d s. The locks lost are its own and those of the calls.
`

const (
	readsLegend     = "The service also reads a key %g times a second, with a timeout of %g s.\n"
	leftHeldLegend  = "A lock is left held if a key from before the fault's end is still there %g s after all calls have returned.\n"
	takenLateLegend = "It is taken late instead if a delayed request created that key only after the fault.\n"
)

// printReport writes a table for each load.
func printReport(out io.Writer, o options, rows []row) {
	fmt.Fprintf(out, legend, o.length.Seconds(), timeout.Seconds(), ttl)
	fmt.Fprintf(out, readsLegend, o.reads, timeout.Seconds())
	fmt.Fprintf(out, leftHeldLegend+takenLateLegend, grace.Seconds())
	for _, l := range o.loads {
		ofLoad := slices.DeleteFunc(slices.Clone(rows), func(r row) bool { return r.load != l })
		if len(ofLoad) == 0 {
			continue
		}
		fmt.Fprintf(out, "\n**%s**\n\n", l.title)
		printTable(out, ofLoad)
		printCosts(out, slices.DeleteFunc(ofLoad, func(r row) bool { return !r.event.harmless }))
	}
	printFooter(out, rows)
}

func printFooter(out io.Writer, rows []row) {
	fmt.Fprintf(out, "\n%s\n", describeOverlaps(rows))
	fmt.Fprintf(out, "\nMeasured on %s with etcd %s and %s. Servers and services shared one machine: %s.\n",
		time.Now().Format(time.DateOnly), version.Version, runtime.Version(), machine())
}

func printTable(out io.Writer, rows []row) {
	fmt.Fprintln(out, "| event | service uses | calls | failed acquisitions | failed work | failed reads | p99 | locks lost | locks left held | taken late | leaderships lost |")
	fmt.Fprintln(out, "|---|---|--:|--:|--:|--:|--:|--:|--:|--:|--:|")
	for i, r := range rows {
		fmt.Fprintf(out, "| %s | %s | %d | %d | %d | %d | %s | %d | %d | %d | %d |\n", eventTitle(rows, i), r.subject.title,
			len(r.latencies), r.failedAcquisitions, r.failedWork, r.failedReads, formatLatency(r.p99()),
			r.locksLost, r.leftHeld, r.takenLate, r.leadershipsLost)
	}
}

// printCosts writes what the three clients of a service have done beside their calls.
func printCosts(out io.Writer, rows []row) {
	if len(rows) == 0 {
		return
	}
	fmt.Fprintln(out, "\n| event | service uses | ended watches | logins | moves |")
	fmt.Fprintln(out, "|---|---|--:|--:|--:|")
	for i, r := range rows {
		moves := ""
		if r.subject.failover {
			moves = strconv.Itoa(r.moves)
		}
		fmt.Fprintf(out, "| %s | %s | %d | %d | %s |\n", eventTitle(rows, i), r.subject.title, r.endedWatches, r.logins, moves)
	}
}

// eventTitle returns the title for the first row of an event, and "" for the others.
func eventTitle(rows []row, i int) string {
	if i > 0 && rows[i-1].event.name == rows[i].event.name {
		return ""
	}
	return rows[i].event.title
}

func describeOverlaps(rows []row) string {
	var cases []string
	for _, r := range rows {
		if r.overlaps > 0 {
			cases = append(cases, fmt.Sprintf("* %s: %d (%s; %s)", r.subject.title, r.overlaps, r.event.title, r.load.title))
		}
	}
	if len(cases) == 0 {
		return "No lock and no election had two holders at a time."
	}
	return "Times that a lock or an election had two holders:\n\n" + strings.Join(cases, "\n")
}

func formatLatency(d time.Duration) string {
	if d = d.Round(time.Millisecond); d < time.Second {
		return fmt.Sprintf("%d ms", d.Milliseconds())
	}
	return fmt.Sprintf("%.1f s", d.Seconds())
}

func machine() string {
	text := fmt.Sprintf("%s/%s, %d cores", runtime.GOOS, runtime.GOARCH, runtime.NumCPU())
	info, _ := os.ReadFile("/proc/cpuinfo") // only on Linux
	if model := regexp.MustCompile(`model name\s*: (.+)`).FindSubmatch(info); model != nil {
		text += ", " + string(model[1])
	}
	return text
}

// checkExclusion returns an error if this package had two holders. Upstream's does not promise to tell
// a holder of its loss in time.
func checkExclusion(rows []row) (err error) {
	for _, r := range rows {
		if r.overlaps > 0 && !r.subject.upstream {
			err = errors.Join(err, fmt.Errorf("%s: two holders at a time, %d times", r.id(), r.overlaps))
		}
	}
	return err
}

// id names a row by the flags that select it.
func (r row) id() string { return r.event.name + "/" + r.load.name + "/" + r.subject.name }

// logFailures logs each kind of error of each row, with times that count from the onset of the event.
func logFailures(rows []row) {
	numbers := regexp.MustCompile(`-?[0-9][0-9a-f.]*(m?s)?`) // in names, keys, addresses and durations
	for _, r := range rows {
		times := map[string][]float64{}
		for _, f := range r.failures {
			kind := numbers.ReplaceAllString(f.text, "…")
			times[kind] = append(times[kind], f.at.Sub(r.onset).Seconds())
		}
		for _, kind := range slices.Sorted(maps.Keys(times)) {
			at := times[kind]
			log.Printf("  %s: %d from %.2fs to %.2fs: %q", r.id(), len(at), slices.Min(at), slices.Max(at), kind)
		}
	}
}
