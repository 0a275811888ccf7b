package intake

import (
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
)

// address returns the client's address: the last hop that is not a trusted proxy.
func (c *Client) address() netip.Addr {
	r := c.Request
	addr := parseAddr(remoteHost(r))
	if !c.trustsProxy(addr) {
		return addr
	}
	hops := strings.Split(strings.Join(r.Header["X-Forwarded-For"], ","), ",")
	for i := len(hops) - 1; i >= 0 && c.trustsProxy(addr); i-- {
		hop := parseAddr(strings.TrimSpace(hops[i]))
		if !hop.IsValid() {
			return addr
		}
		addr = hop
	}
	return addr
}

// parseAddr returns the zero address for invalid text.
func parseAddr(text string) netip.Addr {
	addr, _ := netip.ParseAddr(text)
	return addr.Unmap().WithZone("")
}

func remoteHost(r *http.Request) string {
	if host, _, err := net.SplitHostPort(r.RemoteAddr); err == nil {
		return host
	}
	return r.RemoteAddr
}

// setForwardedHeaders sets X-Forwarded-*. The request's own values count only if a trusted proxy sent them.
func (c *Client) setForwardedHeaders(h http.Header) {
	host := remoteHost(c.Request)
	prior := h["X-Forwarded-For"]
	values := []string{host, c.Request.Host, scheme(c.Request)} // one allocation for three headers
	if len(c.Config.TrustedProxies) == 0 || !c.trustsProxy(parseAddr(host)) {
		delete(h, "Forwarded")
		prior = nil
		h["X-Forwarded-Host"] = values[1:2:2]
		h["X-Forwarded-Proto"] = values[2:]
	}
	if len(prior) > 0 {
		values[0] = strings.Join(prior, ", ") + ", " + host
	}
	h["X-Forwarded-For"] = values[:1:1]
}

func scheme(r *http.Request) string {
	if r.TLS != nil {
		return "https"
	}
	return "http"
}

func (c *Client) trustsProxy(addr netip.Addr) bool {
	return slices.ContainsFunc(c.Config.TrustedProxies, func(p netip.Prefix) bool { return p.Contains(addr) })
}

// ClientName is the tenant of the request's key, or else the client's address. Breakers tell clients apart by this name.
func (call *Call) ClientName() string {
	switch {
	case call.Caller.HasKey:
		return call.Caller.Name()
	case len(call.Config.TrustedProxies) == 0:
		return remoteHost(call.Client.Request)
	}
	return call.Client.address().String()
}
