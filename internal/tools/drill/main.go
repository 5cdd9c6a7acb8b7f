// Command drill measures what a service notices when a member of etcd or a gateway fails. It prints
// the results as Markdown, and fails if this package had two holders at a time.
//
// # Method
//
// Each event gets a new cluster of three members, which run in this process with etcd's default
// timeouts and without fsync. Clients reach each member through a TCP proxy, or all of them through
// one HTTP gateway. There is a service for each subject and each load, and they go through the event
// side by side, on names of their own. So the machine has to be idle. If it was not, the rows of the
// healthy cluster show it.
//
// A login takes much CPU time, which services would take from each other. So the events with a
// password have only the first load, and those that void tokens are repeated for each subject. So is the
// event with the gateway, which takes much CPU time too. To spare the machine and to keep the run short, this
// package's Mutex has only the first load and skips the repeated events, unless -subjects names it.
//
// A service connects like that of docs/guide.md, but has a shorter TTL and shorter timeouts. With Locks it
// has a safety margin. With this package's Mutex it has none, and differs from upstream's only in the import.
//
// Each service has three replicas with a client each. Two of them share the calls. A call waits for its
// lock, makes one write that is guarded by the lock, and releases it. The third replica makes no calls. It
// holds a lock and leads an election, for both of which another replica waits. Each replica watches a key
// that never changes, and the two with calls also read that key at random times.
//
// Calls begin at independent random times, however long the earlier ones take. Only their number is
// fixed, so the other figures vary from run to run. Without the failover options, etcd's client sends its
// requests to the three members in turn, and a call takes three requests. At regular intervals, the same
// step of most calls would meet the failed member.
//
// The Mutex of either package gets the help that a careful program gives it: the goroutines of a replica
// take turns at a name before they ask etcd, and a session that has ended is replaced. Unlock is called
// once, with a timeout, and its error does not fail the call.
//
// All clients begin on the member that is going to fail, because a client that uses a single member
// would otherwise escape most events. They connect to the others before the event. The calls that
// begin during the event are counted, and the fault stays for a few seconds more, so that its end
// does not save the last of them.
//
// Then the connections are healed, which delivers what they have kept back; a crashed member stays down.
// Three seconds after that and after the return of the last call, the drill reads the keys of all calls,
// including those that began before the event. A name that still has a key is a lock that nobody uses and
// no other session can get. It counts once, so the load with one name has at most one:
//
//   - It is left held if its oldest key was created before the healing. The release has failed, or an
//     acquisition has failed after it created the key.
//   - It is taken late if that key was created afterwards, by the request of a call that had given up.
//
// A key that is gone by then does not count, however long it was in the way, and the drill does not
// wait to see how long the others stay.
//
// The default run takes about eight minutes. This one takes fifteen seconds:
//
//	go run ./internal/tools/drill -events frozen -loads busy -length 5s
//
// # Pages
//
// With -page, the results also replace what stands between these comments:
//
//	<!-- drill -->
//	<!-- end -->
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"os"
	"os/signal"
	"runtime/debug"
	"slices"
	"strings"
	"syscall"
	"time"
)

type options struct {
	events   []event
	loads    []load
	subjects []subject
	length   time.Duration
	reads    float64
	verbose  bool
	pages    []string
}

func main() {
	log.SetFlags(0)
	log.SetPrefix("drill: ")
	debug.SetGCPercent(400) // one collection delays the servers and all clients at once
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // a second Ctrl-C exits immediately
	if err := run(ctx, os.Args[1:], os.Stdout); err != nil && !errors.Is(err, flag.ErrHelp) {
		log.Fatal(err)
	}
}

func run(ctx context.Context, args []string, out io.Writer) error {
	o, err := parse(args)
	if err != nil {
		return err
	}
	var rows []row
	for _, e := range o.events {
		log.Print(e.title)
		measured, err := measure(ctx, e, o)
		if err != nil {
			return fmt.Errorf("%s: %w", e.name, err)
		}
		if o.verbose {
			logFailures(measured)
		}
		rows = append(rows, measured...)
	}
	printReport(out, o, rows)
	err = checkExclusion(rows)
	for _, path := range o.pages {
		err = errors.Join(err, updatePage(path, o, rows))
	}
	return err
}

func parse(args []string) (options, error) {
	o := options{events: events, loads: loads, subjects: subjects}
	f := flag.NewFlagSet("drill", flag.ContinueOnError)
	selectionFlag(f, "events", &o.events, func(e event) string { return e.name })
	selectionFlag(f, "loads", &o.loads, func(l load) string { return l.name })
	selectionFlag(f, "subjects", &o.subjects, func(s subject) string { return s.name })
	f.DurationVar(&o.length, "length", 12*time.Second, "how long each event lasts; no lease expires in much less than the TTL of 10s")
	f.Float64Var(&o.reads, "reads", 20, "how many reads of its own a service makes a second")
	f.BoolVar(&o.verbose, "v", false, "log the errors, and when their calls began")
	f.Func("page", "a Markdown `file` whose results to replace; may be repeated", func(path string) error {
		o.pages = append(o.pages, path)
		_, err := os.Stat(path)
		return err
	})
	if err := f.Parse(args); err != nil {
		return o, err
	}
	f.Visit(func(set *flag.Flag) {
		if set.Name == "subjects" {
			for i := range o.subjects {
				o.subjects[i].brief = false
			}
		}
	})
	switch {
	case f.NArg() > 0:
		return o, fmt.Errorf("unexpected argument %q", f.Arg(0))
	case o.length < time.Second:
		return o, fmt.Errorf("-length must be at least 1s, got %v", o.length)
	}
	return o, nil
}

// selectionFlag defines a flag that keeps only the named elements of a list.
func selectionFlag[T any](f *flag.FlagSet, flagName string, list *[]T, name func(T) string) {
	all := *list
	var names []string
	for _, element := range all {
		names = append(names, name(element))
	}
	known := strings.Join(names, ",")
	f.Func(flagName, "a `list` out of "+known+" (default all)", func(value string) error {
		selected := strings.Split(value, ",")
		for _, s := range selected {
			if !slices.Contains(names, s) {
				return fmt.Errorf("%q is not one of %s", s, known)
			}
		}
		*list = slices.DeleteFunc(slices.Clone(all), func(element T) bool { return !slices.Contains(selected, name(element)) })
		return nil
	})
}
