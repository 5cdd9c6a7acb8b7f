package tenants

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// Behind an interceptor, a call may have to use a stream of another tenant. That may delay it, but never deceives it.
func TestBorrowedStream(t *testing.T) {
	for reason, prepare := range map[string]func(*tenant){
		"password":        func(u *tenant) { u.client.Username = "shop" },
		"wrapped Watcher": func(u *tenant) { u.client.Watcher = struct{ clientv3.Watcher }{u.client.Watcher} },
		"many streams": func(u *tenant) {
			for i := range 16 {
				m := concurrency.NewMutex(u.session, fmt.Sprint("others/", i))
				u.must(m.Lock)
				require.NoError(u.t, m.Ctx().Err())
			}
			time.Sleep(time.Second)
		},
	} {
		t.Run(reason, func(t *testing.T) {
			virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
				red, blue := setup{label: inValue, client: intercepted}.open(b)
				red.atWork.Add(1)
				blue.atWork.Add(1)
				prepare(red)
				borrowStream(b.T(), red, blue)
			})
		})
	}
}

func borrowStream(t *testing.T, red, blue *tenant) {
	const ahead = name + "/holder"
	wait := func(u *tenant) (*concurrency.Mutex, *etcdtest.Call) {
		_, err := u.outside.Client().Put(t.Context(), ahead, "")
		require.NoError(t, err)
		m := concurrency.NewMutex(u.session, name)
		defer time.Sleep(time.Second)
		return m, etcdtest.Go(func() error { return u.call(m.Lock) })
	}
	release := func(u *tenant) {
		_, err := u.outside.Client().Delete(t.Context(), ahead)
		require.NoError(t, err)
	}
	first, firstCall := wait(red)
	second, secondCall := wait(blue)

	release(red)
	require.NoError(t, firstCall.Wait(t))
	require.NoError(t, first.Ctx().Err())
	time.Sleep(time.Second)
	etcdtest.RequireBlocked(t, secondCall)

	release(blue)
	require.NoError(t, secondCall.Wait(t))
	held := second.Ctx()
	time.Sleep(time.Second)
	red.must(first.Unlock)
	time.Sleep(time.Minute)
	require.NoError(t, context.Cause(held))
}
