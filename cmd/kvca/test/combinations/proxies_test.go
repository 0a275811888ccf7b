package combinations

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httputil"
	"net/url"
	"syscall"

	"kvca/cmd/kvca/test/nodetest"
	"kvca/cmd/kvca/test/simtest"
)

// proxyKind is the response of a proxy in front of an engine when its connection to the engine is
// refused, or breaks before the response headers.
type proxyKind struct {
	status          int
	refused, broken string
}

var (
	nginx = &proxyKind{http.StatusBadGateway, "502 Bad Gateway", "502 Bad Gateway"}
	envoy = &proxyKind{
		http.StatusServiceUnavailable,
		"upstream connect error or disconnect/reset before headers. reset reason: remote connection failure",
		"upstream connect error or disconnect/reset before headers. reset reason: connection termination",
	}
)

// drawProxies puts a proxy in front of each engine. It skips engines with KV events, because an
// HTTP proxy does not forward their sockets.
func drawProxies(s *scenario, d dice) {
	kind := oneOf(d, nginx, envoy)
	for _, e := range s.engines {
		if !e.events {
			e.proxy = kind
		}
	}
}

// frontHost returns the host at which nodes reach the engine: its proxy, or the engine itself.
func (e *engineHost) frontHost() *simtest.Host {
	if e.proxy == nil {
		return e.host
	}
	return e.w.network.Host(e.id + "-proxy")
}

// startProxy runs the engine's proxy, if it has one. The proxy keeps running during the engine's
// faults.
func (e *engineHost) startProxy() {
	if e.proxy == nil {
		return
	}
	transport := nodetest.NewTransport(e.frontHost())
	transport.DisableKeepAlives = true
	target := &url.URL{Scheme: "http", Host: fmt.Sprint(e.host.IP(), ":", enginePort)}
	proxy := &httputil.ReverseProxy{
		Rewrite:   func(r *httputil.ProxyRequest) { r.SetURL(target) },
		Transport: transport, FlushInterval: -1, ErrorLog: log.New(io.Discard, "", 0),
		ErrorHandler: func(w http.ResponseWriter, _ *http.Request, err error) {
			text := e.proxy.broken
			if errors.Is(err, syscall.ECONNREFUSED) {
				text = e.proxy.refused
			}
			w.Header().Set("Content-Type", "text/plain")
			w.WriteHeader(e.proxy.status)
			io.WriteString(w, text)
		},
	}
	e.front = &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if body, err := io.ReadAll(r.Body); err == nil { // buffer the body, as nginx does
			r.Body = io.NopCloser(bytes.NewReader(body))
			proxy.ServeHTTP(w, r)
		}
	})}
	_, err := nodetest.Serve(e.frontHost(), enginePort, e.front)
	e.w.must(err)
}

func (e *engineHost) stopProxy() {
	if e.front != nil {
		e.front.Close()
	}
}

// hasProxysError reports whether the client received a proxy's error for a dead engine.
func (r *request) hasProxysError() bool {
	for _, text := range []string{nginx.broken, envoy.refused, envoy.broken} {
		if bytes.Contains(r.answer, []byte(text)) {
			return true
		}
	}
	return false
}
