package proxy

import (
	"cmp"
	"context"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"kvca/cmd/kvca/test/simtest/longtest"
)

// askFrom posts a request that came to an address of the gateway.
func (g *rig) askFrom(address, path, host string, header http.Header) *httptest.ResponseRecorder {
	r := httptest.NewRequest(http.MethodPost, path, strings.NewReader(chat("hi")))
	if path == "/v1/realtime" {
		r = httptest.NewRequest(http.MethodGet, path, nil)
	}
	r.Host, r.Header = host, header.Clone()
	to := &net.TCPAddr{IP: net.ParseIP(address), Port: 8080}
	w := httptest.NewRecorder()
	g.proxy.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), http.LocalAddrContextKey, to)))
	return w
}

func TestWebPagesNeedPermission(t *testing.T) {
	longtest.SkipIfShort(t)
	const (
		here, network = "127.0.0.1", "10.0.0.1"
		elsewhere     = "https://elsewhere.example"
		posts, socket = "/v1/chat/completions", "/v1/realtime"
	)
	listed := []string{"https://chat.example"}
	for _, c := range []struct {
		name, address, path, host, origin string
		site                              string // what the browser says of the page, where it does
		forwarded, agent                  string // X-Forwarded-Host, and a User-Agent other than a browser's
		protocol                          string // of a socket
		allowed                           []string
		key                               string // with a keys file that knows "ada" and anonymous clients
		refused, shared                   bool
	}{
		{name: "a page of elsewhere", address: here, path: posts, origin: elsewhere, site: "cross-site", refused: true},
		{name: "the same by IPv6", address: "::1", path: posts, origin: elsewhere, refused: true},
		{name: "a page whose own name leads here", address: here, path: posts, host: "elsewhere.example:8080", origin: "http://elsewhere.example:8080", refused: true},
		{name: "a sandboxed page", address: here, path: posts, origin: "null", refused: true},
		{name: "a page with a name like this host's", address: here, path: posts, origin: "http://localhost.elsewhere.example", refused: true},
		{name: "an extension of the browser", address: here, path: posts, origin: "chrome-extension://abc", refused: true},
		{name: "a socket of a page of elsewhere", address: here, path: socket, origin: elsewhere, refused: true},
		{name: "a page that is not listed", address: here, path: posts, origin: elsewhere, allowed: listed, refused: true},
		{name: "anonymous clients are without a key", address: here, path: posts, origin: elsewhere, key: "none", refused: true},
		{name: "a socket of a page that is not listed", address: network, path: socket, origin: elsewhere, allowed: listed, refused: true},
		{name: "a page of elsewhere on the network", address: network, path: posts, origin: elsewhere, refused: true},
		{name: "its socket", address: network, path: socket, origin: elsewhere, refused: true},
		{name: "its socket with a key that a proxy has added", address: network, path: socket, origin: elsewhere, key: "ada", refused: true},
		{name: "a sandboxed page on the network", address: network, path: posts, origin: "null", refused: true},
		{name: "a page of another address", address: network, path: posts, host: "10.0.0.1:8080", origin: "http://203.0.113.9", refused: true},
		{name: "a page whose name leads to the network", address: network, path: posts, host: "elsewhere.example", origin: "http://elsewhere.example", agent: "curl", refused: true},
		{name: "the socket of that page", address: network, path: socket, host: "elsewhere.example", origin: "http://elsewhere.example", refused: true},

		{name: "no browser", address: here, path: posts},
		{name: "a proxy of this host", address: here, path: posts, host: "chat.example"},
		{name: "a page behind that proxy", address: here, path: posts, host: "chat.example", origin: "https://chat.example", site: "same-origin"},
		{name: "a page of this host", address: here, path: posts, origin: "http://localhost:3000", site: "same-site", shared: true},
		{name: "a page of this host by IPv6", address: here, path: posts, origin: "http://[::1]:3000", shared: true},
		{name: "an editor", address: here, path: posts, origin: "vscode-webview://0a1b", site: "cross-site", shared: true},
		{name: "an application", address: here, path: socket, origin: "app://obsidian.md", shared: true},
		{name: "a listed page", address: here, path: posts, origin: listed[0], allowed: listed, shared: true},
		{name: "a listed extension", address: here, path: posts, origin: "chrome-extension://abc", allowed: []string{"chrome-extension://abc"}, shared: true},
		{name: "any page", address: here, path: posts, origin: "null", allowed: []string{"*"}, shared: true},
		{name: "a page that has a key", address: here, path: posts, origin: elsewhere, key: "ada"},
		{name: "a page with a key on the network", address: network, path: posts, origin: elsewhere, key: "ada"},
		{name: "its socket", address: network, path: socket, origin: elsewhere, key: "ada", protocol: "openai-insecure-api-key.ada"},
		{name: "any page on the network", address: network, path: socket, origin: elsewhere, allowed: []string{"*"}, shared: true},
		{name: "a page behind a proxy, by its address", address: network, path: posts, host: "10.0.0.7:3000", origin: "http://10.0.0.7:3000"},
		{name: "the same by a private name", address: network, path: posts, host: "chat.internal", origin: "http://chat.internal"},
		{name: "the same where the proxy changes Host", address: network, path: posts, host: "kvca:8080", forwarded: "chat", origin: "http://chat"},
		{name: "a socket behind a proxy with TLS", address: network, path: socket, host: "chat.example", origin: "https://chat.example"},
		{name: "a library that names the server as its origin", address: network, path: socket, host: "gw.example", origin: "http://gw.example", agent: "Python/3.12"},
		{name: "an application on another host", address: network, path: posts, origin: "tauri://localhost"},
		{name: "an extension on another host", address: network, path: posts, origin: "moz-extension://abc"},
		{name: "a socket of the gateway's own name", address: network, path: socket, host: "gateway:8080", origin: "http://gateway:8080", allowed: listed},
		{name: "a socket of a listed page", address: network, path: socket, origin: listed[0], allowed: listed, shared: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			g := newRig(t, 1, with(func(cfg *rigConfig) {
				cfg.AllowedOrigins = c.allowed
				if c.key != "" {
					cfg.Tenants = people{"ada": {Name: "ada"}, "": {Name: "anonymous"}}
				}
			}))
			h := http.Header{}
			for name, value := range map[string]string{"Origin": c.origin, "Sec-Fetch-Site": c.site, "X-Forwarded-Host": c.forwarded, "User-Agent": cmp.Or(c.agent, "Mozilla/5.0")} {
				if value != "" {
					h.Set(name, value)
				}
			}
			if c.protocol != "" {
				h.Set("Sec-WebSocket-Protocol", c.protocol)
			}
			if c.key == "ada" {
				h.Set("Authorization", "Bearer ada")
			}
			w := g.askFrom(c.address, c.path, c.host, h)
			refused := w.Code == http.StatusForbidden && strings.Contains(w.Body.String(), `"code":"foreign_origin"`) && strings.Contains(w.Body.String(), "--allow-origin") &&
				strings.Contains(w.Body.String(), "$http_host")
			if refused != c.refused || g.engines[0].served.Load() == 1 != (!c.refused && c.path == posts) {
				t.Errorf("%d %s; the engine was asked %d times", w.Code, w.Body, g.engines[0].served.Load())
			}
			if shared := w.Header().Get("Access-Control-Allow-Origin") != ""; shared != c.shared {
				t.Errorf("the page may read the answer: %v", w.Header())
			}
		})
	}
}

// An engine may look at origins itself, as Ollama does, and knows nothing of what the
// gateway allows. What it allows is no business of the client's.
func TestEnginesDoNotDecideAboutOrigins(t *testing.T) {
	g := newRig(t, 1, with(func(c *rigConfig) { c.Tenants = people{"ada": {Name: "ada"}} }))
	g.engines[0].answer(func(w http.ResponseWriter, r *http.Request) {
		if r.Header["Origin"] != nil {
			w.WriteHeader(http.StatusForbidden)
			return
		}
		w.Header().Set("Access-Control-Allow-Origin", "*")
		chatAnswer(w, r)
	})
	for _, c := range []struct{ origin, shared []string }{
		{nil, nil},
		{[]string{"http://localhost:3000"}, []string{"http://localhost:3000"}},
		{[]string{"https://elsewhere.example"}, nil}, // with a key
	} {
		w := g.askFrom("127.0.0.1", "/v1/chat/completions", "x", http.Header{"Origin": c.origin, "Authorization": {"Bearer ada"}})
		if w.Code != http.StatusOK || !slices.Equal(w.Header()["Access-Control-Allow-Origin"], c.shared) {
			t.Errorf("from %q: %d %v", c.origin, w.Code, w.Header())
		}
	}
}
