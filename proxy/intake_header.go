package proxy

import (
	"net/http"
	"slices"
	"strconv"
	"strings"

	"kvca/proxy/backend"
	"kvca/proxy/bodyfilter"
	"kvca/proxy/internal/apierror"
)

// hopByHop headers belong to one connection (RFC 9110, 7.6.1), in either
// direction. Those that Connection names are added to them.
var hopByHop = []string{
	"Connection", "Keep-Alive", "Proxy-Connection", "Proxy-Authenticate", "Proxy-Authorization",
	"Te", "Trailer", "Transfer-Encoding", "Upgrade",
}

// isHopByHop reports whether a header, by its canonical name, belongs to one connection.
func isHopByHop(name string) bool { return slices.Contains(hopByHop, name) }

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

// dropUnderscores removes headers with underscores, as nginx does. Some servers read them as
// hyphens, so X_Gateway_Priority would bypass setPriority.
func dropUnderscores(h http.Header) {
	for name := range h {
		if strings.Contains(name, "_") {
			delete(h, name)
		}
	}
}

// prepareHeader turns the client's header, in place, into the one that backends get.
func (cl *caller) prepareHeader(c *client) {
	h := c.r.Header
	stripHopByHop(h)
	delete(h, "Expect")
	if !c.endpoint.custom {
		delete(h, "Cookie") // no engine's API has any; browsers send those of other programs on this host
	}
	if cl.tenant != nil && cl.tenant.CacheSalt != "" {
		delete(h, "X-Cache-Salt") // an engine that reads it must not prefer it to the tenant's
	}
	if c.endpoint.computes && !c.endpoint.custom {
		h["Accept-Encoding"] = []string{"identity"} // the scanner can't read compressed answers
	}
	if !cl.trusted {
		dropUnderscores(h)
	}
	if c.cfg.Steering.Headers && !cl.trusted {
		bodyfilter.StripHeaders(h)
	}
	cl.setPriority(h, c.cfg.EnginePriority)
	if _, ok := h["User-Agent"]; !ok {
		h["User-Agent"] = []string{""} // or net/http adds one of its own
	}
	c.setForwardedHeaders(h)
}

// setPriority passes the tenant's priority to the engine's scheduler, if that is switched on. Only
// a trusted client may set its own.
func (cl *caller) setPriority(h http.Header, enabled bool) {
	if cl.trusted {
		return
	}
	delete(h, priorityHeader)
	delete(h, vllmPriority)
	delete(h, sglangPriority)
	if enabled && cl.tenant != nil {
		high := strconv.Itoa(cl.tenant.Priority)
		h[priorityHeader], h[sglangPriority] = []string{high}, []string{high}
		h[vllmPriority] = []string{strconv.Itoa(-cl.tenant.Priority)} // lower comes first there
	}
}

// withBodyPriority returns the body with the tenant's priority, where b's engine reads no header for that. It
// does not change the body that it is given. The error is a 400 for a body that could be read in several ways.
func (call *call) withBodyPriority(body []byte, b *backend.Backend) ([]byte, error) {
	t := call.caller.tenant
	if !call.cfg.EnginePriority || t == nil || call.caller.trusted || b == nil {
		return body, nil
	}
	value, ok := b.Dialect().BodyPriority(call.client.endpoint.path, t.Priority)
	if !ok {
		return body, nil
	}
	rules := bodyfilter.Rules{Set: []bodyfilter.Member{{Name: "priority", Value: strconv.Itoa(value), Raw: true}}}
	edited, _, err := rules.Apply(body)
	if err != nil {
		return nil, apierror.FromFilter(err)
	}
	return edited, nil
}

// copyHeader gives the client the backend's headers, apart from those of its
// connection, and keeps ours.
func (c *client) copyHeader(from http.Header) {
	stripHopByHop(from)
	to := c.header
	for name, values := range from {
		if name == "X-Request-Id" || name == "Request-Id" && to[name] != nil {
			continue // the client has the gateway's
		}
		to[name] = values
	}
}
