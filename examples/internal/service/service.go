// Package service has the startup and shutdown code that the example services share.
package service

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"log/slog"
	"net"
	"net/http"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/adapters/promlocks"
	"example.com/etcd/concurrency/failover"
)

const (
	startupTimeout  = 10 * time.Second
	shutdownTimeout = 10 * time.Second
)

// Env is what a service needs to run.
type Env struct {
	Client       *clientv3.Client
	Listener     net.Listener
	Identity     string                      // host name and process ID
	Options      []concurrency.SessionOption // TTL, identity, logs and metrics
	QuietOptions []concurrency.SessionOption // the same without logs
	STMOptions   []concurrency.STMOption     // logs and metrics
}

// Main parses the flags and calls run with a context that is canceled by SIGINT or SIGTERM. It exits
// with status 1 if run fails for any other reason.
//
// The prefixes are those of the service's locks, elections and data. Main first checks that it may read and
// write under them, so that a wrong address or role stops a deploy.
func Main(run func(context.Context, Env) error, prefixes ...string) {
	endpoints := flag.String("endpoints", "localhost:2379", "comma-separated addresses of all etcd members")
	listen := flag.String("listen", "localhost:8080", "HTTP address")
	flag.Parse()
	if err := start(strings.Split(*endpoints, ","), *listen, prefixes, run); err != nil {
		log.Fatal(err)
	}
}

func start(endpoints []string, listen string, prefixes []string, run func(context.Context, Env) error) error {
	client, err := clientv3.New(clientv3.Config{
		Endpoints:   endpoints,
		DialTimeout: 5 * time.Second,
		// Move away from a member that is frozen, slow, or cut off from the others.
		DialOptions: failover.DialOptions(),
		// Replace a connection that has died silently.
		DialKeepAliveTime:    10 * time.Second,
		DialKeepAliveTimeout: 5 * time.Second,
		// Keep the default Logger. Only it gets the warning about an unsupported version of the client or of gRPC.
	})
	if err != nil {
		return err
	}
	defer client.Close()
	starting, cancel := context.WithTimeout(context.Background(), startupTimeout)
	defer cancel()
	if err := concurrency.CheckAccess(starting, client, prefixes...); err != nil {
		return err
	}

	listener, err := net.Listen("tcp", listen)
	if err != nil {
		return err
	}
	defer listener.Close()
	host, err := os.Hostname()
	if err != nil {
		return err
	}
	identity := fmt.Sprintf("%s/%d", host, os.Getpid())

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	logs := concurrency.LogTrace(slog.Default())
	metrics := promlocks.Trace(prometheus.DefaultRegisterer, withoutID)
	options := []concurrency.SessionOption{
		concurrency.WithTTL(10),
		concurrency.WithIdentity(identity),
		concurrency.WithTrace(metrics),
	}
	err = run(ctx, Env{
		Client:       client,
		Listener:     listener,
		Identity:     identity,
		Options:      append(options, concurrency.WithTrace(logs)),
		QuietOptions: options,
		STMOptions:   []concurrency.STMOption{concurrency.WithSTMTrace(logs), concurrency.WithSTMTrace(metrics)},
	})
	if ctx.Err() != nil && errors.Is(err, context.Canceled) {
		return nil
	}
	return err
}

// withoutID turns "locks/orders/4711" into "locks/orders", so that all orders share their metrics.
func withoutID(name string) string {
	parts := strings.SplitN(name, "/", 3)
	return strings.Join(parts[:min(len(parts), 2)], "/")
}

// Serve serves handler, /metrics and /ready until ctx is done. It then waits for the requests in
// flight, so the caller can close what they use.
func Serve(ctx context.Context, listener net.Listener, handler http.Handler, health func() error) error {
	_ = health() // Locks opens its session on first use, which should not be the first probe
	mux := http.NewServeMux()
	mux.Handle("/", handler)
	mux.Handle("/metrics", promhttp.Handler())
	mux.HandleFunc("/ready", func(w http.ResponseWriter, _ *http.Request) {
		if err := health(); err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
		}
	})
	server := &http.Server{Handler: mux, ReadHeaderTimeout: 10 * time.Second}
	failed := make(chan error, 1)
	go func() { failed <- server.Serve(listener) }()
	select {
	case err := <-failed:
		return err
	case <-ctx.Done():
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), shutdownTimeout)
	defer cancel()
	return server.Shutdown(ctx)
}

// Close closes locks with a fresh deadline, because the service's context is canceled by then.
func Close(locks *concurrency.Locks) {
	ctx, cancel := context.WithTimeout(context.Background(), shutdownTimeout)
	defer cancel()
	if err := locks.Close(ctx); err != nil {
		slog.Warn("the lease is left to expire", "err", err)
	}
}

// Sleep waits for d. It returns ctx.Err() if ctx is done first.
func Sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
