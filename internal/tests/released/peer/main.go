// Command peer acquires locks for the process that started it, which calls [Peer] by net/rpc over standard
// input and output. The tests of internal/tests/released also build main.go and handles.go with the
// commit that has defined the key format, so only the other files may use what came later.
package main

import (
	"context"
	"errors"
	"io"
	"log"
	"maps"
	"net/rpc"
	"os"
	"slices"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	"example.com/etcd/concurrency"
)

// handle acquires and releases a lock, or whatever its kind has in the place of that.
type handle struct{ acquire, release func(context.Context) error }

var kinds = map[string]func(s *concurrency.Session, name string) handle{
	"Mutex": func(s *concurrency.Session, name string) handle {
		m := concurrency.NewMutex(s, name)
		return handle{m.Lock, m.Unlock}
	},
	"Election": func(s *concurrency.Session, name string) handle {
		e := concurrency.NewElection(s, name)
		return handle{func(ctx context.Context) error { return e.Campaign(ctx, "value") }, e.Resign}
	},
}

var dialOptions []grpc.DialOption

// Peer has the methods that the other process calls.
type Peer struct {
	client *clientv3.Client

	mu   sync.Mutex // guards held
	held map[string]func() error
}

// Request asks for a lock. Every name is acquired at most once at a time.
type Request struct {
	Kind, Name string
	Wait       time.Duration // after which the call fails
}

// Kinds returns the kinds of locks that this version has.
func (*Peer) Kinds(_ struct{}, all *[]string) error {
	*all = slices.Sorted(maps.Keys(kinds))
	return nil
}

// Acquire acquires a lock with a session of its own.
func (p *Peer) Acquire(r Request, _ *struct{}) error {
	s, err := concurrency.NewSession(p.client)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), r.Wait)
	defer cancel()
	h := kinds[r.Kind](s, r.Name)
	if err := h.acquire(ctx); err != nil {
		return errors.Join(err, s.Close())
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.held[r.Name] = func() error { return errors.Join(h.release(context.Background()), s.Close()) }
	return nil
}

// Release releases the lock with that name.
func (p *Peer) Release(name string, _ *struct{}) error {
	p.mu.Lock()
	release := p.held[name]
	delete(p.held, name)
	p.mu.Unlock()
	return release()
}

func main() {
	client, err := clientv3.New(clientv3.Config{Endpoints: os.Args[1:], Logger: zap.NewNop(), DialOptions: dialOptions})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	if err := rpc.Register(&Peer{client: client, held: map[string]func() error{}}); err != nil {
		log.Fatal(err)
	}
	rpc.ServeConn(struct {
		io.Reader
		io.WriteCloser
	}{os.Stdin, os.Stdout})
}
