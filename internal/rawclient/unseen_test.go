package rawclient

import (
	"testing"

	"github.com/stretchr/testify/require"
	v3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc/connectivity"
)

// Unseen reads the private field cfg of etcd's client. If etcd renames it, Passive has no effect.
func TestClient_Unseen(t *testing.T) {
	address := serve(t, nil)
	plain, err := v3.New(v3.Config{Endpoints: []string{address}, Logger: zap.NewNop()})
	require.NoError(t, err)
	defer plain.Close()
	reaches(t, plain, connectivity.Ready)
	require.True(t, New(plain).Unseen())

	interceptor := sightedOptions()["unary chain"]
	require.False(t, New(dialWith(t, address, asItIs, interceptor)).Unseen())
	require.True(t, New(dialWith(t, address, asItIs, Own(interceptor)...)).Unseen())
}
