package rawclient

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	v3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
	"google.golang.org/grpc"
)

// If this fails, programs log a warning with the same names. The other tests say what each fallback costs.
func TestDetails_Fit(t *testing.T) {
	require.NotEmpty(t, details)
	require.Empty(t, misfitsAmong(details))
	require.NotNil(t, subConnType(), "the fields of a SubConn are not checked")
}

// ownDetails lets a test declare details of its own.
func ownDetails(t *testing.T) {
	processWarning.misfits() // so that it never sees them
	declared := details
	details = nil
	t.Cleanup(func() { details = declared })
}

func TestDetails_ThatHaveChangedAreNamed(t *testing.T) {
	ownDetails(t)
	declare[[]grpc.CallOption](stockKV, "renamed")
	declare[[]int](new(v3.Client), "Username")
	declare[string](new(v3.Client), "Username", "inner")
	declare[string](new(v3.Client), "Username")
	declareZeroingOption("applyFunc", "renamed")

	names := misfitsAmong(details)
	require.Len(t, names, 4)
	assert.Regexp(t, `^clientv3\.\w+\.renamed$`, names[0])
	assert.Equal(t, []string{"clientv3.Client.Username", "clientv3.Client.Username.inner"}, names[1:3])
	assert.Contains(t, names[3], "renamed")
}

func TestMisfitWarning_GoesToTheFirstLoggerThatTakesIt(t *testing.T) {
	core, logs := observer.New(zap.WarnLevel)
	dial := func(logger *zap.Logger) *v3.Client {
		client, err := v3.New(v3.Config{Endpoints: []string{serve(t, nil)}, Logger: logger})
		require.NoError(t, err)
		t.Cleanup(func() { client.Close() })
		return client
	}

	fitting := misfitWarning{misfits: func() []string { return nil }}
	fitting.logTo(dial(zap.New(core)))
	require.Empty(t, logs.All())

	w := misfitWarning{misfits: func() []string { return []string{"clientv3.kv.callOpts"} }}
	for _, client := range []*v3.Client{{}, v3.NewCtxClient(t.Context()), dial(zap.NewNop()), dial(zap.New(core)), dial(zap.New(core))} {
		w.logTo(client)
	}
	require.Len(t, logs.All(), 1)
	fields := logs.All()[0].ContextMap()
	assert.Contains(t, fields["changed"], "clientv3.kv.callOpts")
	assert.Contains(t, fields["see"], "docs/install.md")
}
