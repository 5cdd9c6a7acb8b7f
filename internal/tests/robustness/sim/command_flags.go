package sim

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"strconv"
	"strings"
	"time"

	"example.com/etcd/concurrency/internal/tests/library"
)

// flags are the arguments of [Command]. Most come from variables of make, so errors name those.
type flags struct {
	Options
	seed      uint64        // the first one
	hours     float64       // virtual
	replays   int           // how many seeds are played twice; 0: violations are searched for instead
	processes int           // how many worlds are played at a time
	evidence  string        // folder
	cover     bool          // measure the coverage of the library
	failFast  bool          // stop after the first world with a violation
	limit     time.Duration // of real time; 0: none
	prebuilt  string        // the folder of a player; "": one is built
	env       []string      // of the player
}

func parseFlags(args []string, errs io.Writer) (f flags, err error) {
	set := flag.NewFlagSet("simulate", flag.ContinueOnError)
	set.SetOutput(errs)
	seed := set.String("seed", "", "`seed` of the first world; the others count up from it; drawn if empty")
	hours := set.String("hours", "1", "how many virtual `hours` to play")
	replays := set.String("replay", "", "play this `number` of seeds twice instead, and fail if the runs differ")
	processes := set.String("processes", "2", "the `number` of worlds to play at a time")
	upstream := set.String("upstream", "", "1: play upstream's package, and fail unless violations are found")
	cover := set.String("cover", "", "1: print the statement coverage of the library")
	set.StringVar(&f.World, "world", "", "the `name` of the only kind of world to play")
	set.StringVar(&f.evidence, "evidence", "", "the `folder` for the evidence of violations, and the coverage profile")
	set.BoolVar(&f.failFast, "fail-fast", false, "stop after the first world with a violation")
	set.DurationVar(&f.limit, "limit", 0, "begin no world later than that, in real time")
	set.StringVar(&f.prebuilt, "player", "", "use the player in this `folder` instead of building one")
	set.Func("env", "a `NAME=value` for the player, which inherits no variables", f.addEnv)
	if err := set.Parse(args); err != nil {
		return f, err
	}
	if set.NArg() > 0 {
		return f, fmt.Errorf("%q is no flag", set.Arg(0))
	}

	err = errors.Join(
		f.setSeed(*seed), f.setHours(*hours), f.setReplays(*replays),
		f.setProcesses(*processes), f.setLibrary(*upstream), f.setCover(*cover),
	)
	if err != nil {
		return f, err
	}
	return f, f.Check()
}

func (f *flags) setSeed(text string) (err error) {
	if text == "" {
		f.seed = rand.Uint64N(1e9) + 1
		return nil
	}
	if f.seed, err = strconv.ParseUint(text, 10, 64); err != nil {
		return fmt.Errorf("SEED is %q: a whole number is needed, or nothing", text)
	}
	return nil
}

func (f *flags) setHours(text string) (err error) {
	f.hours, err = strconv.ParseFloat(text, 64)
	inRange := 0 < f.hours && f.hours <= 1e6 // false for NaN
	if err != nil || !inRange {
		return fmt.Errorf("HOURS is %q: a number above zero and up to a million is needed, such as 100 or 0.5", text)
	}
	return nil
}

func (f *flags) setReplays(text string) (err error) {
	if text != "" {
		f.replays, err = parseCount("SEEDS", text)
	}
	return err
}

func (f *flags) setProcesses(text string) (err error) {
	f.processes, err = parseCount("PROCESSES", text)
	return err
}

func (f *flags) setLibrary(text string) error {
	upstream, err := parseSwitch("UPSTREAM", text)
	f.Library = libraryOf(upstream)
	return err
}

func (f *flags) setCover(text string) (err error) {
	f.cover, err = parseSwitch("COVER", text)
	if f.cover && f.prebuilt != "" {
		return errors.New("-cover builds a player of its own, so it excludes -player")
	}
	return err
}

func (f *flags) addEnv(text string) error {
	if !strings.Contains(text, "=") {
		return errors.New("NAME=value is needed")
	}
	f.env = append(f.env, text)
	return nil
}

func parseCount(name, text string) (int, error) {
	n, err := strconv.Atoi(text)
	if err != nil || n < 1 {
		return 0, fmt.Errorf("%s is %q: a whole number above zero is needed", name, text)
	}
	return n, nil
}

func parseSwitch(name, text string) (bool, error) {
	switch text {
	case "", "0":
		return false, nil
	case "1":
		return true, nil
	}
	return false, fmt.Errorf("%s is %q: it is 1, or nothing", name, text)
}

func libraryOf(upstream bool) library.Library {
	if upstream {
		return library.Upstream
	}
	return library.Here
}

// replayCommand returns the command that plays one seed as these flags do.
func (f *flags) replayCommand(seed uint64) string {
	text := fmt.Sprintf("make virtual SEED=%d HOURS=0.0001", seed) // less than any world lasts
	if f.World != "" {
		text += fmt.Sprintf(" WORLD='%s'", f.World)
	}
	if f.upstream() {
		text += " UPSTREAM=1"
	}
	if f.cover { // that player is another program, which may play the seed differently
		text += " COVER=1"
	}
	return text
}
