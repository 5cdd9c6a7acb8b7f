package clientkind

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"example.com/etcd/concurrency/internal/rawclient"
)

func TestVariableDecidesWhetherCallsShare(t *testing.T) {
	for kind, shares := range map[string]bool{"": true, "plain": true, "intercepted": false} {
		t.Setenv(variable, kind)
		c, err := clientv3.New(clientv3.Config{
			Endpoints: []string{"unix://" + t.TempDir() + "/none"}, Logger: zap.NewNop(), DialOptions: DialOptions(),
		})
		require.NoError(t, err)
		defer c.Close()
		require.Equal(t, shares, rawclient.New(c).Unseen(), "kind %q", kind)
		require.Equal(t, shares, Pick(true, false), "kind %q", kind)
	}
}

func TestMisspelledKind(t *testing.T) {
	t.Setenv(variable, "intercept")
	require.Panics(t, func() { DialOptions() })
}

func TestMakefileSetsTheVariable(t *testing.T) {
	makefile, err := os.ReadFile("../../../Makefile")
	require.NoError(t, err)
	require.Contains(t, string(makefile), "\nWITH_CLIENT = "+variable+"='$(CLIENT)'\n")
}
