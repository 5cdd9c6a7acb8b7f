package sim

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"syscall"

	"example.com/etcd/concurrency/internal/tests/robustness/player"
)

// command is the program that has worlds played, each in a process of its own.
type command struct {
	flags
	out, errs io.Writer

	player   player.Player
	coverage *coverage // nil unless it is measured
}

// The exit statuses of [Command].
const (
	exitPassed = 0
	exitFailed = 1
	exitUnable = 2
)

// Command builds the player, has it play worlds, and prints the outcome. It returns the exit status: 1 if there are
// violations, or none of upstream's package, or if a seed doesn't replay; 2 if the arguments are invalid or the worlds
// can't be played.
func Command(args []string, out, errs io.Writer) int {
	// An interrupt ends the run early, with a report of what was played.
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	c := &command{out: out, errs: errs}
	passed, err := c.run(ctx, args)
	switch {
	case errors.Is(err, flag.ErrHelp):
		return exitPassed
	case err != nil:
		fmt.Fprintln(errs, "virtual:", err)
		return exitUnable
	case !passed:
		return exitFailed
	}
	return exitPassed
}

func (c *command) run(ctx context.Context, args []string) (passed bool, err error) {
	if c.flags, err = parseFlags(args, c.errs); err != nil {
		return false, err
	}

	// With a player of its own, a long run is not affected by later edits and builds.
	dir, err := os.MkdirTemp("", "simulate-")
	if err != nil {
		return false, err
	}
	defer os.RemoveAll(dir)
	if c.player, err = c.buildPlayer(ctx, dir); err != nil {
		return false, err
	}

	c.Plain = c.player.Plain
	if err := c.Check(); err != nil { // a plain player has fewer worlds
		return false, err
	}

	if c.replays > 0 {
		return c.checkReplay(ctx)
	}
	return c.search(ctx)
}

// buildPlayer builds the player in dir, unless the flags name one.
func (c *command) buildPlayer(ctx context.Context, dir string) (_ player.Player, err error) {
	if c.prebuilt != "" {
		return player.Open(c.prebuilt)
	}

	var source player.Source
	if c.cover {
		if c.coverage, err = newCoverage(dir); err != nil {
			return player.Player{}, err
		}
		source.Cover = c.coverage.packages
	}
	return player.Build(ctx, dir, source, c.errs)
}
