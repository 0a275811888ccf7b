package proxy

import (
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
)

// clientAddress returns the client's address: the last hop that is not a trusted proxy.
func (c *activeConfig) clientAddress(r *http.Request) netip.Addr {
	host, _, err := net.SplitHostPort(r.RemoteAddr)
	if err != nil {
		host = r.RemoteAddr
	}
	addr := parseAddr(host)
	if len(c.TrustedProxies) == 0 || !c.trustsProxy(addr) {
		return addr
	}
	hops := strings.Split(strings.Join(r.Header["X-Forwarded-For"], ","), ",")
	for i := len(hops) - 1; i >= 0; i-- {
		hop := parseAddr(strings.TrimSpace(hops[i]))
		if !hop.IsValid() {
			return addr
		}
		if addr = hop; !c.trustsProxy(addr) {
			return addr
		}
	}
	return addr
}

// parseAddr returns the zero address for invalid text.
func parseAddr(text string) netip.Addr {
	addr, err := netip.ParseAddr(text)
	if err != nil {
		return netip.Addr{}
	}
	return addr.Unmap().WithZone("")
}

// setForwardedHeaders sets X-Forwarded-*. The request's own values count only if a trusted proxy sent them.
func (c *client) setForwardedHeaders(h http.Header) {
	host, _, err := net.SplitHostPort(c.r.RemoteAddr)
	if err != nil {
		host = c.r.RemoteAddr
	}
	prior := h["X-Forwarded-For"]
	if len(c.cfg.TrustedProxies) == 0 || !c.cfg.trustsProxy(parseAddr(host)) {
		delete(h, "Forwarded")
		prior = nil
		h["X-Forwarded-Host"] = []string{c.r.Host}
		h["X-Forwarded-Proto"] = []string{scheme(c.r)}
	}
	if len(prior) > 0 {
		host = strings.Join(prior, ", ") + ", " + host
	}
	h["X-Forwarded-For"] = []string{host}
}

func scheme(r *http.Request) string {
	if r.TLS != nil {
		return "https"
	}
	return "http"
}

func (c *activeConfig) trustsProxy(addr netip.Addr) bool {
	return slices.ContainsFunc(c.TrustedProxies, func(p netip.Prefix) bool { return p.Contains(addr) })
}
