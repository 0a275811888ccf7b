package intake

import (
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"

	"kvca/internal/headers"
	"kvca/proxy/request/apierror"
	"kvca/proxy/request/websocket"
)

const (
	maxAskedHeaders = 4 << 10 // bytes of the headers that a preflight asks for
	preflightAge    = "600"   // seconds for which a browser need not ask again
	exposedHeaders  = "X-Request-Id, Request-Id, X-KVCA-Model, Retry-After, X-Should-Retry, " +
		"X-Ratelimit-Limit-Requests, X-Ratelimit-Remaining-Requests, X-Ratelimit-Reset-Requests, " +
		"X-Ratelimit-Limit-Tokens, X-Ratelimit-Remaining-Tokens, X-Ratelimit-Reset-Tokens"
	corsPrefix = "Access-Control-"
)

// HandleCORS lets pages of allowed origins read the response, and answers OPTIONS. It returns nil
// for other requests.
func (c *Client) HandleCORS() *Reply {
	allowed := c.setAllowOrigin()
	if c.Request.Method != http.MethodOptions || c.Endpoint == nil {
		return nil
	}
	h, methods := c.Header, strings.Join(append(slices.Clone(c.Endpoint.Methods), http.MethodOptions), ", ")
	h["Allow"] = []string{methods}
	if allowed && c.Request.Header.Get("Access-Control-Request-Method") != "" {
		h["Access-Control-Allow-Methods"] = []string{methods}
		h["Access-Control-Max-Age"] = []string{preflightAge}
		if asked := c.Request.Header.Get("Access-Control-Request-Headers"); asked != "" && len(asked) <= maxAskedHeaders {
			h["Access-Control-Allow-Headers"] = []string{asked}
		}
	}
	return c.Reply(http.StatusNoContent, "", nil)
}

// setAllowOrigin says in the response's header which origin may read it.
func (c *Client) setAllowOrigin() bool {
	h, origin := c.Header, headers.First(c.Request.Header, "Origin")
	if slices.Contains(c.Config.AllowedOrigins, "*") {
		h["Access-Control-Allow-Origin"] = []string{"*"}
		h["Access-Control-Expose-Headers"] = []string{exposedHeaders}
		return true
	}
	if origin != "" || len(c.Config.AllowedOrigins) > 0 {
		h["Vary"] = []string{"Origin"}
	}
	if origin == "" || !c.allowsOrigin(origin) {
		return false
	}
	h["Access-Control-Allow-Origin"] = []string{origin}
	h["Access-Control-Expose-Headers"] = []string{exposedHeaders}
	return true
}

// StripBackendCORS removes a backend's CORS headers, since the gateway decides. Engines often allow
// every page.
func (c *Client) StripBackendCORS(from http.Header) {
	for name := range from {
		if strings.HasPrefix(name, corsPrefix) {
			delete(from, name)
		}
	}
	if ours, theirs := c.Header["Vary"], from["Vary"]; ours != nil && theirs != nil {
		from["Vary"] = append(slices.Clone(theirs), ours...)
	}
}

// checkOrigin rejects requests of web pages that are not permitted. A browser sends what any page
// tells it to, also to loopback and to its private network. It adds the page's origin, except to
// simple reads. Other programs send no Origin, and pass under any Host.
//
// Engines don't see the origin of a request that is permitted, since an engine with its own list,
// such as Ollama, would reject it.
func (c *Client) checkOrigin(caller *Caller) error {
	origin := headers.First(c.Request.Header, "Origin")
	if origin == "" {
		return nil
	}
	if !c.maySend(origin, caller) {
		return apierror.Forbidden("foreign_origin",
			"Pages of the origin "+apierror.Quote(origin)+" may not use this gateway. Its operator can permit them with --allow-origin. "+
				"If a proxy serves the page and the API under one origin, it must pass Host with its port: in nginx, proxy_set_header Host $http_host.", "")
	}
	delete(c.Request.Header, "Origin")
	return nil
}

// maySend reports whether a request with an origin is served. Its page may still be unable to read
// the response.
func (c *Client) maySend(origin string, caller *Caller) bool {
	r, hasKey := c.Request, caller.HasKey
	isOfHost := isOriginOf(r.Host, origin) || isOriginOf(headers.First(r.Header, "X-Forwarded-Host"), origin)
	switch {
	case c.allowsOrigin(origin), isSameOrigin(r.Header), isOfHost && (hasKey || !canRebind(origin)):
		return true
	// CORS guards the response, but a page can read any WebSocket that it opens.
	case hasKey && !c.Endpoint.Socket:
		return true
	case onLoopback(r):
		return false
	case hasKey && len(c.Config.AllowedOrigins) == 0 && strings.Contains(strings.Join(caller.Subprotocols, ","), websocket.KeyProtocol):
		// The page itself has the key. A key in a header comes from a proxy, which may rely on the
		// user's cookie.
		return true
	// WebSocket libraries send the server as their origin, and no page can change this header.
	case c.Endpoint.Socket && isOfHost:
		return !strings.HasPrefix(r.UserAgent(), "Mozilla/")
	}
	// An application that is installed on another host is a client like any other program there.
	return isLocalOrigin(origin) || strings.Contains(origin, "-extension://")
}

// privateDomains are not in the public DNS.
var privateDomains = []string{".internal", ".local", ".lan", ".home.arpa"}

// canRebind reports whether an origin may be an attacker's, whose name now resolves to this gateway
// (DNS rebinding). That needs a public name, and plain HTTP: the gateway has no certificate for the
// attacker's name.
func canRebind(origin string) bool {
	u, err := url.Parse(origin)
	if err != nil {
		return true
	}
	name := strings.ToLower(u.Hostname())
	isPrivate := !strings.Contains(name, ".") || slices.ContainsFunc(privateDomains, func(domain string) bool { return strings.HasSuffix(name, domain) })
	return u.Scheme != "https" && net.ParseIP(name) == nil && !isPrivate
}

// isSameOrigin reports whether the browser says that the page comes from where it sends the
// request. It says so only if the name is protected by TLS or is the browser's own host, so a page
// can't claim it by making its name resolve to the gateway.
func isSameOrigin(h http.Header) bool {
	site := h.Get("Sec-Fetch-Site")
	return site == "same-origin" || site == "none"
}

// allowsOrigin reports whether pages of an origin may use the API and read its responses. On
// loopback the pages of this host may, without being listed.
func (c *Client) allowsOrigin(origin string) bool {
	allowed := c.Config.AllowedOrigins
	return slices.Contains(allowed, "*") || slices.Contains(allowed, strings.ToLower(origin)) ||
		onLoopback(c.Request) && isLocalOrigin(origin)
}

// appSchemes are the schemes of origins that desktop applications and editors give to
// their own pages. No web page has one: its origin is http, https or null.
var appSchemes = []string{"app", "file", "tauri", "vscode-file", "vscode-webview"}

// isLocalOrigin reports whether an origin is this host's: a page that a server here has delivered,
// or an application's page.
func isLocalOrigin(origin string) bool {
	u, err := url.Parse(origin)
	if err != nil {
		return false
	}
	if u.Scheme != "http" && u.Scheme != "https" {
		return slices.Contains(appSchemes, u.Scheme)
	}
	host := strings.ToLower(u.Hostname())
	addr, err := netip.ParseAddr(host)
	return host == "localhost" || strings.HasSuffix(host, ".localhost") || err == nil && (addr.IsLoopback() || addr.IsUnspecified())
}

// isOriginOf reports whether an origin matches a Host header.
func isOriginOf(host, origin string) bool {
	_, name, found := strings.Cut(origin, "://")
	return found && strings.EqualFold(name, host)
}

// onLoopback reports whether the request came to a loopback address of this host.
func onLoopback(r *http.Request) bool {
	switch addr := r.Context().Value(http.LocalAddrContextKey).(type) {
	case *net.TCPAddr:
		return addr.IP.IsLoopback()
	case net.Addr:
		to, err := netip.ParseAddrPort(addr.String())
		return err == nil && to.Addr().IsLoopback()
	}
	return false
}
