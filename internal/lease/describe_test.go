package lease

import (
	"context"
	"runtime"
	"testing"

	"github.com/stretchr/testify/require"
	v3 "go.etcd.io/etcd/client/v3"
)

func TestInParallel_GoexitIsNoSuccess(t *testing.T) {
	err := inParallel(t.Context(), make([]v3.LeaseID, 100), func(context.Context, []v3.LeaseID) error {
		runtime.Goexit()
		return nil
	})
	require.Equal(t, errGoexit, err)
}
