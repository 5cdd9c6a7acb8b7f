package watch

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	v3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/namespace"
)

func TestDirect_Namespace(t *testing.T) {
	withServer(t, func(t *testing.T, f *fixture) {
		f.client.Watcher = namespace.NewWatcher(f.client.Watcher, "space/")
		for _, test := range []struct {
			key  string
			end  v3.OpOption
			want []string
		}{
			{"b", v3.WithRange(""), []string{"b"}},
			{"b", v3.WithPrefix(), []string{"b", "bb"}},
			{"b", v3.WithFromKey(), []string{"b", "bb", "c"}},
			{"", v3.WithPrefix(), []string{"a", "b", "bb", "c"}},
		} {
			w := f.Watch(t.Context(), time.Minute, test.key, 0, test.end)
			require.True(t, next(w).Created)
			var puts []v3.Op
			for _, key := range []string{"b", "space/a", "space/b", "space/bb", "space/c", "space0"} {
				puts = append(puts, v3.OpPut(key, ""))
			}
			f.write(puts...)
			var got []string
			for _, ev := range next(w).Events {
				got = append(got, string(ev.Kv.Key))
			}
			require.Equal(t, test.want, got)
			w.Stop()
		}
	})
}
