package memnet

import (
	"io"
	"net"
	"os"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func connect(t *testing.T, n *Network) (client, server net.Conn) {
	l, err := n.Listen("127.0.0.1:0")
	require.NoError(t, err)
	defer l.Close()

	client, err = n.Dial(t.Context(), l.Addr().String())
	require.NoError(t, err)
	server, err = l.Accept()
	require.NoError(t, err)
	return client, server
}

func TestDataArrivesInOrderBeforeTheEnd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const text = "each letter has a latency of its own"
		var observed []byte
		client, server := connect(t, New(1, func(data []byte) { observed = append(observed, data...) }))

		began := time.Now()
		for _, letter := range []byte(text) {
			_, err := client.Write([]byte{letter})
			require.NoError(t, err)
		}
		client.Close()

		got, err := io.ReadAll(server)
		require.NoError(t, err)
		assert.Equal(t, text, string(got))
		assert.Equal(t, text, string(observed))
		assert.WithinRange(t, time.Now(), began.Add(MaxLatency/2), began.Add(MaxLatency))

		_, err = client.Write(got)
		assert.ErrorIs(t, err, net.ErrClosed)
	})
}

func TestDeadlineAndCloseEndARead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, _ := connect(t, New(1, func([]byte) {}))

		time.AfterFunc(time.Second, func() { client.SetDeadline(time.Now()) })
		_, err := io.ReadAll(client)
		assert.ErrorIs(t, err, os.ErrDeadlineExceeded)

		require.NoError(t, client.SetDeadline(time.Time{}))
		time.AfterFunc(time.Second, func() { client.Close() })
		_, err = io.ReadAll(client)
		assert.ErrorIs(t, err, net.ErrClosed)
	})
}

func TestPortIsTakenUntilClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const address = "127.0.0.1:2379"
		n := New(1, func([]byte) {})
		l, err := n.Listen(address)
		require.NoError(t, err)
		_, err = n.Listen(address)
		assert.ErrorIs(t, err, syscall.EADDRINUSE)

		l.Close()
		_, err = n.Dial(t.Context(), address)
		assert.ErrorIs(t, err, syscall.ECONNREFUSED)
		_, err = n.Listen(address)
		assert.NoError(t, err)
	})
}
