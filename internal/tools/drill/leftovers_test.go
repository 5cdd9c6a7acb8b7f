package main

import (
	"context"
	"math"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/etcdtest"
)

func TestLeftovers(t *testing.T) {
	etcd, err := etcdtest.Start()
	require.NoError(t, err)
	t.Cleanup(etcd.Close)
	for _, subject := range subjects {
		t.Run(subject.name, func(t *testing.T) {
			client := etcdtest.Dial(t, etcd.Endpoints()...)
			s, l := &service{subject: subject, load: loads[0]}, subject.newLocker(client)
			in := inspector{client: client, healed: math.MaxInt64}
			expect := func(want leftovers) {
				t.Helper()
				got, err := in.count(t.Context(), s.callPrefix())
				require.NoError(t, err)
				require.Equal(t, want, got)
			}
			holding := func(name string, work func()) {
				require.NoError(t, l.do(t.Context(), name, stuck, func(context.Context, clientv3.Cmp) error {
					work()
					return nil
				}))
			}
			holding(s.key("idle"), func() { expect(leftovers{}) })
			holding(s.callPrefix()+"1", func() {
				holding(s.callPrefix()+"10", func() { expect(leftovers{leftHeld: 2}) })
			})
			_, err := client.Delete(t.Context(), s.callPrefix(), clientv3.WithPrefix()) // a slow release goes on in the background
			require.NoError(t, err)
			expect(leftovers{})

			put := func(key string) int64 {
				resp, err := client.Put(t.Context(), s.callPrefix()+key, "")
				require.NoError(t, err)
				return resp.Header.Revision
			}
			in.healed = put("2/older")
			put("2/later")
			put("3/later")
			expect(leftovers{leftHeld: 1, takenLate: 1})
		})
	}
}
