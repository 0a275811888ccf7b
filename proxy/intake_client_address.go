package proxy

import (
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
)

// address returns the client's address: the last hop that is not a trusted proxy.
func (c *client) address() netip.Addr {
	r := c.r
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
func (c *client) setForwardedHeaders(h http.Header) {
	host := remoteHost(c.r)
	prior := h["X-Forwarded-For"]
	values := []string{host, c.r.Host, scheme(c.r)} // one allocation for three headers
	if len(c.cfg.TrustedProxies) == 0 || !c.trustsProxy(parseAddr(host)) {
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

func (c *client) trustsProxy(addr netip.Addr) bool {
	return slices.ContainsFunc(c.cfg.TrustedProxies, func(p netip.Prefix) bool { return p.Contains(addr) })
}

// clientName is the tenant of the request's key, or else the client's address. Breakers tell clients apart by this name.
func (call *call) clientName() string {
	switch {
	case call.caller.hasKey:
		return call.caller.name()
	case len(call.cfg.TrustedProxies) == 0:
		return remoteHost(call.client.r)
	}
	return call.client.address().String()
}
