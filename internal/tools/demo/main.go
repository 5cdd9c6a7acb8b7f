// Command demo shows locks, leader election and transactions at work; see scenes.go.
//
// It starts an embedded etcd, or the binary in ETCD_BINARY. With ENDPOINTS=host:port,... it uses that
// cluster instead, keeps all its keys below a random prefix, and deletes them at the end.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"log/slog"
	"math/rand/v2"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
)

const requestTimeout = 5 * time.Second

func main() {
	verbose := flag.Bool("v", false, "log every event of sessions, locks and transactions")
	flag.Parse()
	var trace *concurrency.Trace
	if *verbose {
		trace = concurrency.LogTrace(slog.New(slog.NewTextHandler(os.Stdout, &slog.HandlerOptions{Level: slog.LevelDebug})))
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // a second Ctrl-C exits immediately
	if err := run(ctx, os.Stdout, os.Getenv("ENDPOINTS"), trace); err != nil {
		if ctx.Err() != nil {
			os.Exit(130)
		}
		fmt.Fprintln(os.Stderr, "demo:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, out io.Writer, endpoints string, trace *concurrency.Trace) error {
	if endpoints == "" {
		cluster, err := etcdtest.Start()
		if err != nil {
			return err
		}
		defer cluster.Close()
		endpoints = cluster.Endpoint(0)
	}
	client, err := etcdtest.NewClient(strings.Split(endpoints, ",")...)
	if err != nil {
		return err
	}
	defer client.Close()
	d := demo{log.New(out, "", 0), client, fmt.Sprintf("demo-%016x", rand.Uint64()), trace}
	probe, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	if _, err := client.Get(probe, d.prefix); err != nil {
		return fmt.Errorf("cannot use etcd at %s: %w", endpoints, err)
	}
	d.Printf("Using etcd at %s, with all keys below %s/.", endpoints, d.prefix)

	ctx, cancel = context.WithTimeout(ctx, time.Minute)
	defer cancel()
	for _, scene := range []func(context.Context) error{d.sellTickets, d.electLeaders, d.transferMoney} {
		if err = scene(ctx); err != nil {
			break
		}
	}
	cleanup, cancel := context.WithTimeout(context.WithoutCancel(ctx), requestTimeout)
	defer cancel()
	_, cleanupErr := client.Delete(cleanup, d.prefix+"/", clientv3.WithPrefix())
	return errors.Join(err, cleanupErr)
}
