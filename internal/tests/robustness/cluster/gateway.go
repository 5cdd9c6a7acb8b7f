package cluster

import (
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"strings"
	"sync/atomic"
)

// A gateway is an HTTP/2 reverse proxy in front of one member.
type gateway struct {
	server  *httptest.Server
	backend *http.Transport
	proxy   *httputil.ReverseProxy

	status      atomic.Int64 // of all responses, or 0 to forward requests
	goAwayEvery atomic.Int64 // the number of requests from one GOAWAY to the next, or 0 to send none
	requests    atomic.Int64
}

func newGateway(endpoint string) *gateway {
	var h2c http.Protocols
	h2c.SetUnencryptedHTTP2(true)
	silent := log.New(io.Discard, "", 0)

	g := &gateway{backend: &http.Transport{Protocols: &h2c}}
	g.proxy = &httputil.ReverseProxy{
		Rewrite: func(r *httputil.ProxyRequest) {
			r.Out.URL.Scheme, r.Out.URL.Host, _ = strings.Cut(endpoint, "://")

			// ReverseProxy wraps the body so that closing it ends no read. A quiet stream would then outlive its member, for
			// longer than the checks know of a fault.
			r.Out.Body = r.In.Body
		},
		Transport: g.backend,
		ErrorLog:  silent,
	}

	g.server = httptest.NewUnstartedServer(g)
	g.server.Config.Protocols, g.server.Config.ErrorLog = &h2c, silent
	g.server.Start()
	return g
}

func (g *gateway) ServeHTTP(w http.ResponseWriter, r *http.Request) {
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

func (g *gateway) close() {
	g.server.CloseClientConnections()
	g.server.Close()
	g.backend.CloseIdleConnections()
}
