package node

import (
	"net/http"
	"net/netip"
	"slices"
	"strings"
)

// proxyHeaders are the prefixes of the headers that reverse proxies, tunnels and service meshes add
// to a request.
var proxyHeaders = []string{
	"Forwarded", "Via", "Cdn-Loop", "X-Forwarded", "X-Real-Ip", "X-Client-Ip", "X-Original-", "True-Client-Ip",
	"X-Envoy-", "L5d-", "Cf-", "Tailscale-",
}

// istioSource is the loopback address from which Istio's sidecar passes on the connections of other
// pods.
const istioSource = "127.0.0.6"

// signOfProxy describes what shows that a request from a loopback address was forwarded by a proxy
// on this host. It returns "" if nothing does.
func signOfProxy(r *http.Request) string {
	for name := range r.Header {
		if slices.ContainsFunc(proxyHeaders, func(prefix string) bool { return strings.HasPrefix(name, prefix) }) {
			return "the header " + name
		}
	}
	host, err := netip.ParseAddr(hostOf(r.Host))
	switch {
	case !r.ProtoAtLeast(1, 1): // nginx adds no header by default, but it downgrades the protocol
		return "the protocol HTTP/1.0"
	case hostOf(r.RemoteAddr) == istioSource:
		return "the source address " + istioSource
	// A direct request would also come from that address.
	case err == nil && !host.IsLoopback() && !host.IsUnspecified():
		return "a Host header with a network address"
	}
	return ""
}
