// Package gateway has an HTTP/2 reverse proxy for etcd, with the faults of real ones.
package gateway

import (
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"strings"
	"sync/atomic"
)

// A Gateway sends requests to its members in turn.
type Gateway struct {
	server   *httptest.Server
	backends *http.Transport
	proxy    *httputil.ReverseProxy

	status      atomic.Int64 // of all responses, or 0 to forward requests
	goAwayEvery atomic.Int64 // the number of requests from one GOAWAY to the next, or 0 to send none
	requests    atomic.Int64
}

// New starts a gateway in front of the endpoints.
func New(endpoints ...string) *Gateway {
	var h2c http.Protocols
	h2c.SetUnencryptedHTTP2(true)
	silent := log.New(io.Discard, "", 0)

	g := &Gateway{backends: &http.Transport{Protocols: &h2c}}
	var forwarded atomic.Uint64
	g.proxy = &httputil.ReverseProxy{
		Rewrite: func(r *httputil.ProxyRequest) {
			endpoint := endpoints[forwarded.Add(1)%uint64(len(endpoints))]
			r.Out.URL.Scheme, r.Out.URL.Host, _ = strings.Cut(endpoint, "://")

			// ReverseProxy wraps the body so that closing it ends no read. A quiet stream would then outlive its member.
			r.Out.Body = r.In.Body
		},
		Transport: g.backends,
		ErrorLog:  silent,
	}

	g.server = httptest.NewUnstartedServer(http.HandlerFunc(g.serve))
	g.server.Config.Protocols, g.server.Config.ErrorLog = &h2c, silent
	g.server.Start()
	return g
}

func (g *Gateway) serve(w http.ResponseWriter, r *http.Request) {
	number := g.requests.Add(1)
	if every := g.goAwayEvery.Load(); every > 0 && number%every == 0 {
		w.Header().Set("Connection", "close") // which net/http turns into a GOAWAY
	}

	if status := int(g.status.Load()); status != 0 {
		http.Error(w, http.StatusText(status), status)
		return
	}
	g.proxy.ServeHTTP(w, r)
}

// Endpoint returns the address for clients.
func (g *Gateway) Endpoint() string { return g.server.URL }

// Refuse responds to all new requests with the HTTP status, until Accept is called.
func (g *Gateway) Refuse(status int) { g.status.Store(int64(status)) }

// Accept forwards requests again.
func (g *Gateway) Accept() { g.status.Store(0) }

// GoAwayEvery retires a connection with the next request and with every n-th after it, as nginx does. 0 ends that.
func (g *Gateway) GoAwayEvery(n int64) {
	g.requests.Store(-1)
	g.goAwayEvery.Store(n)
}

// Cut closes the connections of all clients.
func (g *Gateway) Cut() { g.server.CloseClientConnections() }

// Close stops the gateway.
func (g *Gateway) Close() {
	g.Cut()
	g.server.Close()
	g.backends.CloseIdleConnections()
}
