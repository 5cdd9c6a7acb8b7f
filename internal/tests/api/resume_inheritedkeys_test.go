package api_test

import (
	"context"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
)

// A process is killed, and its successor takes the same lock with the same lease.
func TestInheritedKeys_ThatBlockOnlyOthers(t *testing.T) {
	t.Parallel()
	many := func(s *concurrency.Session, name string) holder {
		var names []string
		for i := range 64 {
			names = append(names, name+strconv.Itoa(i))
		}
		m := concurrency.NewMultiMutex(s, names...)
		return holder{take: m.Lock, giveBack: m.Unlock}
	}
	kinds := []lockKind{{name: "Reader", handle: readerOf}, {name: "Permit", handle: permitOf(2)}, {name: "64Names", handle: many}, mutexKind}
	eachLock(t, kinds, func(t *testing.T, l *lockTest, h holder) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		require.NoError(t, h.take(ctx))
		if l.kind.name == mutexKind.name {
			startBlocked(t, ctx, readerOf(l.session, l.name).take)
		}
		l.client.Close()
		etcdtest.Settle()
		successor := l.kind.handle(session(t, l.outside, concurrency.WithLease(l.session.Lease())), l.name)
		require.NoError(t, successor.take(ctx))
		require.NoError(t, successor.giveBack(ctx))
		require.Empty(t, etcdtest.Keys(t, l.outside, l.name))
	})
}
