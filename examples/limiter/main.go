// Command limiter is a reverse proxy whose replicas share two limits: on the number of requests in
// flight, and on requests per second.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"net/http"
	"net/http/httputil"
	"net/url"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/examples/internal/service"
)

const maxWait = 5 * time.Second

var errRateExceeded = errors.New("too many requests")

func main() {
	backend := flag.String("backend", "localhost:9000", "host and port of the backend")
	service.Main(func(ctx context.Context, env service.Env) error { return run(ctx, env, *backend) }, "locks/backend/", "limits/")
}

func run(ctx context.Context, env service.Env, backend string) error {
	locks := concurrency.NewLocks(env.Client, env.Options...)
	defer service.Close(locks)
	l := limiter{client: env.Client, locks: locks, stmOptions: env.STMOptions, name: "backend", inFlight: 10, perSecond: 100}
	proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: backend})
	return service.Serve(ctx, env.Listener, l.limit(proxy), locks.Health)
}

type limiter struct {
	client              *clientv3.Client
	locks               *concurrency.Locks
	stmOptions          []concurrency.STMOption
	name                string
	inFlight, perSecond int
}

// limit wraps h. A request's context is canceled if its permit is lost.
func (l limiter) limit(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch err := l.count(r.Context()); {
		case errors.Is(err, errRateExceeded):
			http.Error(w, err.Error(), http.StatusTooManyRequests)
			return
		case err != nil:
			http.Error(w, "the rate limit is unavailable", http.StatusServiceUnavailable)
			return
		}
		err := l.locks.Do(r.Context(), concurrency.Name("locks", l.name), func(ctx context.Context, _ *concurrency.Held) error {
			h.ServeHTTP(w, r.WithContext(ctx))
			return nil
		}, concurrency.Permits(l.inFlight), concurrency.MaxWait(maxWait))
		if errors.Is(err, concurrency.ErrNotAcquired) { // otherwise h has responded
			http.Error(w, "no permit is available", http.StatusServiceUnavailable)
		}
	})
}

// maxClockSkew is by how many seconds the clocks of the replicas may differ. Beyond that, they reset each other's count,
// and the limit doesn't hold.
const maxClockSkew = 2

// count adds a request to the count of the current second, or returns errRateExceeded.
func (l limiter) count(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, maxWait)
	defer cancel()
	key := concurrency.Name("limits", l.name)
	opts := append([]concurrency.STMOption{concurrency.WithAbortContext(ctx)}, l.stmOptions...)
	_, err := concurrency.NewSTM(l.client, func(stm concurrency.STM) error {
		var second int64
		var requests int
		_, err := fmt.Sscan(stm.Get(key), &second, &requests) // fails for the very first request
		now := time.Now().Unix()
		// A count from a clock that was far ahead would refuse all requests until the other clocks get there.
		if err != nil || second < now || second > now+maxClockSkew {
			second, requests = now, 0
		}
		if requests >= l.perSecond {
			return errRateExceeded
		}
		stm.Put(key, fmt.Sprint(second, requests+1))
		return nil
	}, opts...)
	return err
}
