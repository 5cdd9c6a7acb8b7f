package api_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// sessionOpeners return a session as each public call opens it.
var sessionOpeners = map[string]func(*testing.T, *clientv3.Client, ...concurrency.SessionOption) (margin time.Duration, err error){
	"NewSession": func(t *testing.T, c *clientv3.Client, opts ...concurrency.SessionOption) (time.Duration, error) {
		s, err := concurrency.NewSession(c, opts...)
		if err != nil {
			return 0, err
		}
		defer s.Close()
		return marginOf(s), nil
	},
	"Locks": func(t *testing.T, c *clientv3.Client, opts ...concurrency.SessionOption) (time.Duration, error) {
		s, err := openLocks(t, c, opts...).Session(t.Context())
		if err != nil {
			return 0, err
		}
		return marginOf(s), nil
	},
	"RunLeader": func(t *testing.T, c *clientv3.Client, opts ...concurrency.SessionOption) (margin time.Duration, err error) {
		err = concurrency.RunLeader(t.Context(), c, "job", "", func(_ context.Context, e *concurrency.Election) error {
			margin = marginOf(e.Session())
			return nil
		}, opts...)
		return margin, err
	},
}

// marginOf returns the margin of a session that has just been opened.
func marginOf(s *concurrency.Session) time.Duration {
	return (s.TTL() - time.Until(s.Deadline())).Round(100 * time.Millisecond)
}

func TestMargin_Default(t *testing.T) {
	t.Parallel()
	for name, open := range sessionOpeners {
		t.Run(name, func(t *testing.T) {
			virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
				t, c, _ := remote(b)
				margin := func(opts ...concurrency.SessionOption) time.Duration {
					got, err := open(t, c, opts...)
					require.NoError(t, err)
					return got
				}

				for ttl, want := range map[int]time.Duration{3: time.Second / 2, 12: 2 * time.Second, 0: 5 * time.Second, 600: 5 * time.Second} {
					if name == "NewSession" {
						want = 0
					}
					require.Equal(t, want, margin(concurrency.WithTTL(ttl)), "TTL %d", ttl)
				}
				require.Zero(t, margin(concurrency.WithSafetyMargin(0)))
				require.Equal(t, 7*time.Second, margin(concurrency.WithSafetyMargin(7*time.Second)))
			})
		})
	}
}

func TestMargin_InSecondsIsAnError(t *testing.T) {
	t.Parallel()
	for name, open := range sessionOpeners {
		t.Run(name, func(t *testing.T) {
			virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
				t, c, _ := remote(b)
				_, err := open(t, c, concurrency.WithSafetyMargin(5))
				require.ErrorContains(t, err, "5ns is too short; its unit is the nanosecond")
			})
		})
	}
}
