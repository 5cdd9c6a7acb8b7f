//go:build check

package main

import (
	"bufio"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"os"
	"os/exec"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/examples/internal/service"
	"example.com/etcd/concurrency/internal/etcdtest"
)

const amount = 10

// A state is a line that a holder prints.
type state string

const (
	aboutToRead  state = "about to read"
	aboutToWrite state = "about to write"
	accepted     state = "accepted"
	fenced       state = "fenced"
	failed       state = "failed"
)

// A holder is a process that makes one deposit, and waits for the test before each statement.
type holder struct {
	process *os.Process
	stdin   io.Writer
	stdout  *bufio.Scanner
	state   state
}

// startHolder returns a holder that has the account's lock, and is about to read.
func startHolder(t *testing.T, endpoint, url, account string) *holder {
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-holder", endpoint, url, account)
	cmd.Stderr = t.Output()
	etcdtest.DieWithParent(cmd)
	stdin, err := cmd.StdinPipe()
	require.NoError(t, err)
	stdout, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Wait() }) // it is killed if it still runs

	h := &holder{process: cmd.Process, stdin: stdin, stdout: bufio.NewScanner(stdout)}
	h.readState(t)
	require.Equal(t, aboutToRead, h.state)
	return h
}

// runUntil lets the holder send statements until it is in the state, or has an outcome.
func (h *holder) runUntil(t *testing.T, want state) {
	for h.state != want && (h.state == aboutToRead || h.state == aboutToWrite) {
		_, err := fmt.Fprintln(h.stdin)
		require.NoError(t, err)
		h.readState(t)
	}
}

func (h *holder) readState(t *testing.T) {
	require.True(t, h.stdout.Scan(), "the holder has exited")
	h.state = state(h.stdout.Text())
}

// TestMain is also the main function of the holders.
func TestMain(m *testing.M) {
	isHolder := flag.Bool("holder", false, "make one deposit; the arguments are etcd's endpoint, the database's URL and the account")
	flag.Parse()
	if !*isHolder {
		os.Exit(m.Run())
	}

	switch err := depositInSteps(flag.Arg(0), flag.Arg(1), flag.Arg(2)); {
	case err == nil:
		fmt.Println(accepted)
	case errors.Is(err, errFenced):
		fmt.Println(fenced)
	default:
		log.Print(err)
		fmt.Println(failed)
	}
}

func depositInSteps(endpoint, url, account string) error {
	config, err := pgx.ParseConfig(url)
	if err != nil {
		return err
	}
	config.Tracer = stepper{bufio.NewScanner(os.Stdin)}
	db := stdlib.OpenDB(*config)
	defer db.Close()

	client, err := clientv3.NewFromURL(endpoint)
	if err != nil {
		return err
	}
	defer client.Close()
	locks := concurrency.NewLocks(client, concurrency.WithTTL(10), concurrency.WithSafetyMargin(2*time.Second))
	defer service.Close(locks)

	return bank{db, locks}.deposit(context.Background(), account, amount)
}

// A stepper stops a holder at the worst moment, when its context can no longer keep a statement from being sent.
type stepper struct{ stdin *bufio.Scanner }

func (s stepper) TraceQueryStart(ctx context.Context, _ *pgx.Conn, query pgx.TraceQueryStartData) context.Context {
	if query.SQL == readBalance {
		fmt.Println(aboutToRead)
	} else {
		fmt.Println(aboutToWrite)
	}
	s.stdin.Scan()
	return context.WithoutCancel(ctx)
}

func (stepper) TraceQueryEnd(context.Context, *pgx.Conn, pgx.TraceQueryEndData) {}
