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
	"example.com/etcd/concurrency/internal/etcdtest"
)

const (
	depositAmount  = 10
	transferAmount = 3
)

// A state is a line that a holder prints.
type state string

const (
	aboutToRead   state = "about to read"
	aboutToWrite  state = "about to write"
	betweenWrites state = "between the writes"
	aboutToCommit state = "about to commit"

	accepted state = "accepted"
	fenced   state = "fenced"
	failed   state = "failed"
)

func (s state) isOutcome() bool { return s == accepted || s == fenced || s == failed }

// A holder is a process that makes one deposit or transfer, and waits for the test before each read, write and commit.
type holder struct {
	process *os.Process
	stdin   io.Writer
	stdout  *bufio.Scanner
	state   state
}

// startHolder returns a holder that has its locks, and is about to read. It deposits into one account, or transfers
// from the first of two to the second.
func startHolder(t *testing.T, endpoint, url string, accounts ...string) *holder {
	cmd := exec.CommandContext(t.Context(), os.Args[0], append([]string{"-holder", endpoint, url}, accounts...)...)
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
	for h.state != want && !h.state.isOutcome() {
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
	isHolder := flag.Bool("holder", false, "make one payment; the arguments are etcd's endpoint, the database's URL and the accounts")
	flag.Parse()
	if !*isHolder {
		os.Exit(m.Run())
	}

	switch err := payInSteps(flag.Arg(0), flag.Arg(1), flag.Args()[2:]); {
	case err == nil:
		fmt.Println(accepted)
	case errors.Is(err, errFenced):
		fmt.Println(fenced)
	default:
		log.Print(err)
		fmt.Println(failed)
	}
}

func payInSteps(endpoint, url string, accounts []string) error {
	config, err := pgx.ParseConfig(url)
	if err != nil {
		return err
	}
	config.Tracer = &stepper{stdin: bufio.NewScanner(os.Stdin)}
	db := stdlib.OpenDB(*config)
	defer db.Close()

	client, err := clientv3.NewFromURL(endpoint)
	if err != nil {
		return err
	}
	defer client.Close()

	ctx := context.Background()
	locks := concurrency.NewLocks(client, concurrency.WithTTL(10), concurrency.WithSafetyMargin(2*time.Second))
	defer func() {
		ctx, cancel := context.WithCancel(ctx)
		cancel() // Close then waits only a moment for etcd, which the test may have cut off
		_ = locks.Close(ctx)
	}()
	if _, err := locks.Session(ctx); err != nil {
		return err
	}

	b := bank{db, locks, checkForFraud}
	if len(accounts) == 1 {
		return b.deposit(ctx, accounts[0], depositAmount)
	}
	return b.transfer(ctx, accounts[0], accounts[1], transferAmount)
}

// A stepper stops a holder at the worst moment, when its context can no longer keep a statement from being sent.
type stepper struct {
	stdin      *bufio.Scanner
	hasWritten bool
}

func (s *stepper) TraceQueryStart(ctx context.Context, _ *pgx.Conn, query pgx.TraceQueryStartData) context.Context {
	switch {
	case query.SQL == readBalance:
		s.stopAt(aboutToRead)
	case query.SQL == writeBalance && !s.hasWritten:
		s.hasWritten = true
		s.stopAt(aboutToWrite)
	case query.SQL == writeBalance:
		s.stopAt(betweenWrites)
	case query.SQL == "commit":
		s.stopAt(aboutToCommit)
	}
	return context.WithoutCancel(ctx)
}

func (*stepper) TraceQueryEnd(context.Context, *pgx.Conn, pgx.TraceQueryEndData) {}

func (s *stepper) stopAt(reached state) {
	fmt.Println(reached)
	s.stdin.Scan()
}
