//go:build check

package proxies

import (
	"crypto/tls"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/client/pkg/v3/transport"

	"example.com/etcd/concurrency/internal/etcdtest"
)

// certs is a folder with the files that the page names for TLS.
type certs string

func newCerts(t *testing.T) certs {
	t.Helper()
	server, serverKey, err := etcdtest.SelfSigned(documented(t, `grpc_ssl_name (\S+);`))
	require.NoError(t, err)
	client, clientKey, err := etcdtest.SelfSigned("client")
	require.NoError(t, err)

	c := certs(t.TempDir())
	require.NoError(t, os.WriteFile(c.ca(), slices.Concat(server, client), 0o600))
	require.NoError(t, os.WriteFile(c.server(), slices.Concat(server, serverKey), 0o600))
	require.NoError(t, os.WriteFile(c.client(), slices.Concat(client, clientKey), 0o600))
	return c
}

func (c certs) ca() string     { return filepath.Join(string(c), "ca.pem") }
func (c certs) server() string { return filepath.Join(string(c), "server.pem") }
func (c certs) client() string { return filepath.Join(string(c), "client.pem") }

func (c certs) clientConfig(t *testing.T) *tls.Config {
	t.Helper()
	config, err := transport.TLSInfo{CertFile: c.client(), KeyFile: c.client(), TrustedCAFile: c.ca()}.ClientConfig()
	require.NoError(t, err)
	return config
}
