package rawclient

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestHTTPStatus(t *testing.T) {
	gateway := httptest.NewUnstartedServer(http.NotFoundHandler())
	gateway.Config.Protocols = new(http.Protocols)
	gateway.Config.Protocols.SetUnencryptedHTTP2(true)
	gateway.Start()
	defer gateway.Close()
	_, err := New(dialer(t, gateway.Listener.Addr().String())).KV().Get(t.Context(), "key")
	require.Equal(t, http.StatusNotFound, HTTPStatus(err), err)
}
