package tenants

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// An observing reports the values of the leaders until ctx ends.
type observing func(ctx context.Context, s *concurrency.Session, report func(value string))

var observings = map[string]observing{
	"Observe": func(ctx context.Context, s *concurrency.Session, report func(string)) {
		for resp := range concurrency.NewElection(s, name).Observe(ctx) {
			report(string(resp.Kvs[0].Value))
		}
	},
	"LeadersOf": func(ctx context.Context, s *concurrency.Session, report func(string)) {
		for leader, err := range concurrency.LeadersOf(ctx, s.Client(), name) {
			if err == nil && !leader.Vacant() {
				report(leader.Value)
			}
		}
	},
}

// A borrower is a client on which all observers use the stream of the first, and so have to verify its events.
type borrower struct {
	t       *testing.T
	session *concurrency.Session
	outside *clientv3.Client
	reads   atomic.Int64
}

const readTime = 100 * time.Millisecond

func newBorrower(b *virtual.Bubble) *borrower {
	w := &borrower{t: b.T()}
	w.outside, _ = b.Client("outside")
	w.session = troubled(b, "shared", func(_ context.Context, tenant string, _ bool, send func() error) error {
		if tenant != "" {
			w.reads.Add(1)
			time.Sleep(readTime)
		}
		return send()
	})
	w.session.Client().Username = "shop"
	return w
}

// start starts an observer, and returns a function for the values that it has reported.
func (w *borrower) start(tenant string, observe observing) (values func() []string) {
	var mu sync.Mutex
	var reported []string
	ctx, cancel := context.WithCancel(as(tenant))
	call := etcdtest.Go(func() error {
		observe(ctx, w.session, func(value string) {
			mu.Lock()
			defer mu.Unlock()
			reported = append(reported, value)
		})
		return nil
	})
	w.t.Cleanup(func() {
		cancel()
		<-call.Done()
	})
	time.Sleep(time.Second)

	return func() []string {
		mu.Lock()
		defer mu.Unlock()
		return slices.Clone(reported)
	}
}

// put sets the value of one of red's candidates, and returns the revision.
func (w *borrower) put(candidate, value string) int64 {
	time.Sleep(time.Millisecond)
	resp, err := w.outside.Put(w.t.Context(), "red/"+name+"/"+candidate, value)
	require.NoError(w.t, err)
	return resp.Header.Revision
}

func (w *borrower) resign(candidate string) {
	time.Sleep(time.Millisecond)
	_, err := w.outside.Delete(w.t.Context(), "red/"+name+"/"+candidate)
	require.NoError(w.t, err)
}

func TestBorrowingObserver_SkipsNoValue(t *testing.T) {
	for kind, observe := range observings {
		t.Run(kind, func(t *testing.T) {
			virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
				t, w := b.T(), newBorrower(b)
				red, blue := w.start("red", observe), w.start("blue", observe)

				var want []string
				for term := range 5 {
					for _, value := range []string{"serving", "done"} {
						want = append(want, fmt.Sprint(value, term))
						w.put("leader", want[len(want)-1])
					}
					w.resign("leader")
					time.Sleep(3 * readTime)
				}
				time.Sleep(5 * time.Second)
				require.Equal(t, want, red())
				require.Empty(t, blue())
			})
		})
	}
}

func TestBorrowingObserver_ReadsOnlyForTheLeader(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, w := b.T(), newBorrower(b)
		w.put("leader", "first")
		values := w.start("red", observings["Observe"])

		w.reads.Store(0)
		for i := range 10 {
			w.put("standby", fmt.Sprint("standby", i))
		}
		w.resign("leader")
		time.Sleep(5 * time.Second)
		require.Equal(t, []string{"first", "standby9"}, values())
		require.EqualValues(t, 1, w.reads.Load())
	})
}

func TestBorrowingObserver_OutlastsACompaction(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, w := b.T(), newBorrower(b)
		values := w.start("red", observings["Observe"])

		w.put("leader", "compacted")
		_, err := w.outside.Compact(t.Context(), w.put("leader", "latest"))
		require.NoError(t, err)
		time.Sleep(5 * time.Second)
		require.Equal(t, []string{"latest"}, values())
	})
}

// The values come five times as fast as the observer can read them.
func TestBorrowingObserver_KeepsUpWithValues(t *testing.T) {
	for kind, observe := range observings {
		t.Run(kind, func(t *testing.T) {
			virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
				t, w := b.T(), newBorrower(b)
				red, blue := w.start("red", observe), w.start("blue", observe)

				want := []string{"successor"}
				for term := range 5 {
					for range 30 + term {
						w.put("leader", "busy")
						time.Sleep(readTime / 5)
					}
					want = append(want, fmt.Sprint("done", term))
					w.put("leader", want[len(want)-1])
					w.resign("leader")
				}
				w.put("next", "successor")
				time.Sleep(7 * readTime)
				require.Subset(t, red(), want)
				require.Empty(t, blue())
			})
		})
	}
}

func TestBorrowingObserver_KeepsUpWithTerms(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, w := b.T(), newBorrower(b)
		values := w.start("red", observings["Observe"])

		for range 100 {
			w.put("leader", "serving")
			w.put("leader", "done")
			w.resign("leader")
			time.Sleep(readTime / 5)
		}
		w.put("next", "successor")
		time.Sleep(12 * readTime)
		require.Contains(t, values(), "successor")
	})
}

// In a large election, the observer watches only the leader, so no event tells it how many terms have ended since.
func TestBorrowingObserver_KeepsUpWithTermsOfALargeElection(t *testing.T) {
	const terms, standbys = 50, 20
	for leaders, campaignAgain := range map[string]bool{"leave": false, "campaign again": true} {
		for kind, observe := range observings {
			t.Run(kind+"/leaders "+leaders, func(t *testing.T) {
				virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
					t, w := b.T(), newBorrower(b)
					for i := range terms + standbys {
						w.put(fmt.Sprint(i), fmt.Sprint("serving", i))
					}
					values := w.start("red", observe)

					for i := range terms {
						w.put(fmt.Sprint(i), fmt.Sprint("done", i))
						w.resign(fmt.Sprint(i))
						if campaignAgain {
							w.put(fmt.Sprint(i), "waiting")
						}
						time.Sleep(readTime / 5)
					}
					time.Sleep(8 * readTime)
					require.Subset(t, values(), []string{"done0", fmt.Sprint("serving", terms)})
				})
			})
		}
	}
}

// A laggingStream holds one message back for lag, and so delays those behind it.
type laggingStream struct {
	grpc.ClientStream
	lag *atomic.Int64
}

func (s laggingStream) RecvMsg(m any) error {
	err := s.ClientStream.RecvMsg(m)
	time.Sleep(time.Duration(s.lag.Swap(0)))
	return err
}

// No audit sees the brief term, so nothing makes the observer leave its stream.
func TestLateEvents_ShowNoLeaderThatIsLongGone(t *testing.T) {
	for kind, observe := range observings {
		t.Run(kind, func(t *testing.T) {
			virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
				t := b.T()
				var lag atomic.Int64
				delay := func(
					ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer, opts ...grpc.CallOption,
				) (grpc.ClientStream, error) {
					stream, err := open(ctx, desc, cc, method, opts...)
					if err != nil || method != "/etcdserverpb.Watch/Watch" {
						return stream, err
					}
					return laggingStream{stream, &lag}, nil
				}
				route := router(func(ctx context.Context) string { return inValue.read(ctx) + "/" })
				c, _ := b.SeenClient(context.Background(), "shared", append(route.dialOptions(), grpc.WithChainStreamInterceptor(delay))...)
				w := &borrower{t: t, session: newSession(t, c)}
				w.outside, _ = b.Client("outside")
				values := w.start("red", observe)

				for value, late := range map[string]time.Duration{"late": 15 * time.Second, "long gone": 70 * time.Second} {
					lag.Store(int64(late))
					w.put("leader", value)
					w.resign("leader")
					time.Sleep(2 * time.Minute)
				}
				require.Equal(t, []string{"late"}, values())
			})
		})
	}
}
