package main

import (
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"strings"
	"sync/atomic"
)

// A gateway is an HTTP/2 reverse proxy that sends requests to the members in turn.
type gateway struct {
	server   *httptest.Server
	backends *http.Transport
	status   atomic.Int64 // of all responses, or 0 to forward requests
}

func newGateway(endpoints []string) *gateway {
	var h2c http.Protocols
	h2c.SetUnencryptedHTTP2(true)
	g := &gateway{backends: &http.Transport{Protocols: &h2c}}
	var requests atomic.Uint64
	proxy := &httputil.ReverseProxy{
		Rewrite: func(r *httputil.ProxyRequest) {
			endpoint := endpoints[requests.Add(1)%uint64(len(endpoints))]
			r.Out.URL.Scheme, r.Out.URL.Host, _ = strings.Cut(endpoint, "://")
		},
		Transport:     g.backends,
		FlushInterval: -1, // for streams
		ErrorLog:      log.New(io.Discard, "", 0),
	}
	g.server = httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if status := int(g.status.Load()); status != 0 {
			http.Error(w, http.StatusText(status), status)
			return
		}
		proxy.ServeHTTP(w, r)
	}))
	g.server.Config.Protocols = &h2c
	g.server.Start()
	return g
}

// refuse responds to all new requests with the status, until accept is called.
func (g *gateway) refuse(status int) { g.status.Store(int64(status)) }

func (g *gateway) accept() { g.status.Store(0) }

// cut closes the connections of all clients.
func (g *gateway) cut() { g.server.CloseClientConnections() }

func (g *gateway) close() {
	g.cut()
	g.server.Close()
	g.backends.CloseIdleConnections()
}
