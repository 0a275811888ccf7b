package proxy

import (
	"crypto/rand"
	"encoding/hex"
	"maps"
	mathrand "math/rand/v2"
	"net"
	"net/http"
	"net/netip"
	"strconv"
	"strings"

	"kvca/proxy/steer"
)

// hopByHop headers belong to one connection (RFC 9110, 7.6.1), in either
// direction. Those that Connection names are added to them.
var hopByHop = []string{
	"Connection", "Keep-Alive", "Proxy-Connection", "Proxy-Authenticate", "Proxy-Authorization",
	"Te", "Trailer", "Transfer-Encoding", "Upgrade",
}

func stripHopByHop(h http.Header) {
	for _, line := range h["Connection"] {
		for name := range strings.SplitSeq(line, ",") {
			if name = strings.TrimSpace(name); name != "" {
				h.Del(name)
			}
		}
	}
	for _, name := range hopByHop {
		delete(h, name)
	}
}

// These steer an engine's scheduler, and are never a client's to set: ours, with 0 or 100, and
// those that vLLM and SGLang read.
const (
	priorityHeader = "X-Gateway-Priority"
	vllmPriority   = "X-Vllm-Priority"
	sglangPriority = "X-Override-Priority"
)

// prepareHeader makes the client's header the one that backends are sent. It is
// changed in place: nobody else reads it after this.
func (x *exchange) prepareHeader() {
	h := x.r.Header
	stripHopByHop(h)
	delete(h, "Expect")
	if !x.endpoint.foreign {
		delete(h, "Cookie") // no engine's API has any; browsers send those of other programs on this host
	}
	if x.tenant != nil && x.tenant.CacheSalt != "" {
		delete(h, "X-Cache-Salt") // an engine that reads it must not prefer it to the tenant's
	}
	if x.endpoint.computes && !x.endpoint.foreign {
		h["Accept-Encoding"] = []string{"identity"} // what is compressed can't be read along
	}
	if !x.trusted {
		dropUnderscores(h)
	}
	if x.cfg.Steering.Headers && !x.trusted {
		steer.StripHeaders(h)
	}
	x.setPriority(h)
	if _, ok := h["User-Agent"]; !ok {
		h["User-Agent"] = []string{""} // or net/http adds one of its own
	}
	x.forwardedFor(h)
	x.p.pool.MarkPassed(h)
}

// dropUnderscores takes away headers that some engines' servers take for those with
// hyphens, as nginx does: X_Gateway_Priority would be the client's own.
func dropUnderscores(h http.Header) {
	for name := range h {
		if strings.Contains(name, "_") {
			delete(h, name)
		}
	}
}

// setPriority says the tenant's priority to the engine's scheduler, where that is
// switched on. A client's own word counts only where it is trusted.
func (x *exchange) setPriority(h http.Header) {
	if x.trusted {
		return
	}
	delete(h, priorityHeader)
	delete(h, vllmPriority)
	delete(h, sglangPriority)
	if x.cfg.EnginePriority && x.tenant != nil {
		high := strconv.Itoa(x.tenant.Priority)
		h[priorityHeader], h[sglangPriority] = []string{high}, []string{high}
		h[vllmPriority] = []string{strconv.Itoa(-x.tenant.Priority)} // lower comes first there
	}
}

// forwardedFor says who the client is. What the client itself said of that
// counts only if it is a proxy that the operator trusts.
func (x *exchange) forwardedFor(h http.Header) {
	host, _, err := net.SplitHostPort(x.r.RemoteAddr)
	if err != nil {
		host = x.r.RemoteAddr
	}
	prior := h["X-Forwarded-For"]
	if len(x.cfg.TrustedProxies) == 0 || !x.cfg.trusts(parseAddr(host)) {
		delete(h, "Forwarded")
		prior = nil
		h["X-Forwarded-Host"] = []string{x.r.Host}
		h["X-Forwarded-Proto"] = []string{scheme(x.r)}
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

func (c *current) trusts(addr netip.Addr) bool {
	if !addr.IsValid() {
		return false
	}
	for _, prefix := range c.TrustedProxies {
		if prefix.Contains(addr) {
			return true
		}
	}
	return false
}

// tellID sends the request's id to the client, by each name under which clients look for it.
func (x *exchange) tellID() {
	h := x.w.Header()
	h["X-Request-Id"] = []string{x.id}
	if strings.HasPrefix(x.r.URL.Path, "/v1/messages") { // Anthropic's
		h["Request-Id"] = h["X-Request-Id"]
	}
}

// requestID is the client's own id if it is fit for a log line, else a new one.
func requestID(h http.Header) string {
	if ids := h["X-Request-Id"]; len(ids) == 1 && fitID(ids[0]) {
		return ids[0]
	}
	var b [16]byte
	rand.Read(b[:]) // never fails
	return hex.EncodeToString(b[:])
}

// attemptHeader is the header of the next attempt. It has an id of its own: vLLM takes
// X-Request-Id for its own id of the request, and two alike at once could end its engine.
// It begins with the request's id, so that the engine's logs can be searched for that.
// Trusted clients steer engines, and may need an id that two engines know: theirs stays.
func (x *exchange) attemptHeader() http.Header {
	if x.attempts > 1 { // the attempt before may still read its own
		x.r.Header = maps.Clone(x.r.Header)
	}
	id := x.id
	if !x.trusted {
		id += "-" + strconv.FormatUint(mathrand.Uint64(), 36) // no secret
	}
	x.r.Header["X-Request-Id"] = []string{id}
	return x.r.Header
}

func fitID(id string) bool {
	if id == "" || len(id) > 128 {
		return false
	}
	for i := range len(id) {
		if id[i] <= ' ' || id[i] > '~' {
			return false
		}
	}
	return true
}

// copyHeader gives the client the backend's headers, apart from those of its
// connection, and keeps ours.
func (x *exchange) copyHeader(from http.Header) {
	stripHopByHop(from)
	to := x.w.Header()
	for name, values := range from {
		if name == "X-Request-Id" || name == "Request-Id" && to[name] != nil {
			continue // the client has the gateway's
		}
		to[name] = values
	}
	if x.cfg.DebugHeaders {
		x.debugHeader(to)
	}
}
