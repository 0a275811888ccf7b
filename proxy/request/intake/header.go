package intake

import (
	"net/http"
	"slices"
	"strconv"
	"strings"

	"kvca/proxy/backend/bodyfilter"
)

// HopByHop headers belong to one connection (RFC 9110, 7.6.1), in either direction. The headers
// that Connection lists are added to them.
var HopByHop = []string{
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
	for _, name := range HopByHop {
		delete(h, name)
	}
}

// These steer an engine's scheduler, and clients must never set them: the gateway's own header,
// with 0 or 100, and those that vLLM and SGLang read.
const (
	priorityHeader = "X-Gateway-Priority"
	vllmPriority   = "X-Vllm-Priority"
	sglangPriority = "X-Override-Priority"
)

// dropUnsafeHeaders removes login tokens. It also removes an untrusted client's headers with
// underscores, as nginx does. Some servers read them as hyphens, so X_Gateway_Priority would bypass
// setPriority.
func (cl *Caller) dropUnsafeHeaders(h http.Header) {
	for name := range h {
		if hasLoginToken(name) || !cl.Trusted && strings.Contains(name, "_") {
			delete(h, name)
		}
	}
}

// hasLoginToken reports whether a single sign-on proxy sends the user's token in a header. With
// that token, an engine could act as the user in other applications.
func hasLoginToken(header string) bool {
	switch header {
	case "Cf-Access-Jwt-Assertion", "Cf-Access-Token", "Cf-Access-Client-Secret", // Cloudflare Access
		"X-Forwarded-Access-Token", "X-Auth-Request-Access-Token", // oauth2-proxy
		"X-Amzn-Oidc-Accesstoken", "X-Amzn-Oidc-Data", // AWS load balancers
		"X-Ms-Token-Aad-Access-Token", "X-Ms-Token-Aad-Id-Token", "X-Ms-Token-Aad-Refresh-Token", "X-Zumo-Auth", // Azure
		"X-Goog-Iap-Jwt-Assertion", "X-Pomerium-Jwt-Assertion", "X-Pomerium-Authorization", "X-Authentik-Jwt":
		return true
	}
	return false
}

// loginCookies are the prefixes of the cookies in which those proxies keep a login.
var loginCookies = []string{
	"CF_Authorization", "_oauth2_proxy", "AWSELBAuthSessionCookie", "AppServiceAuthSession",
	"GCP_IAAP_AUTH_TOKEN", "__Host-GCP_IAP_AUTH_TOKEN", "_pomerium", "authentik_proxy",
}

func dropLoginCookies(h http.Header) {
	cookies := slices.DeleteFunc(strings.Split(strings.Join(h["Cookie"], "; "), ";"), func(cookie string) bool {
		return slices.ContainsFunc(loginCookies, func(prefix string) bool { return strings.HasPrefix(strings.TrimSpace(cookie), prefix) })
	})
	delete(h, "Cookie")
	if kept := strings.TrimSpace(strings.Join(cookies, ";")); kept != "" {
		h["Cookie"] = []string{kept}
	}
}

// PrepareHeader turns the client's header, in place, into the one that backends get.
func (cl *Caller) PrepareHeader(c *Client) {
	h := c.Request.Header
	stripHopByHop(h)
	delete(h, "Expect")
	if c.Endpoint.Custom {
		dropLoginCookies(h)
	} else {
		// No engine's API uses cookies, and browsers send the cookies of other programs on this
		// host.
		delete(h, "Cookie")
	}
	if c.Endpoint.HasUsage() {
		h["Accept-Encoding"] = []string{"identity"} // the scanner can't read compressed responses
	}
	cl.dropUnsafeHeaders(h)
	if cl.IsRestricted(c.Config) {
		bodyfilter.StripHeaders(h)
	}
	cl.setPriority(h, c.Config.EnginePriority)
	if _, ok := h["User-Agent"]; !ok {
		h["User-Agent"] = []string{""} // or net/http adds one of its own
	}
	c.setForwardedHeaders(h)
}

// setPriority passes the tenant's priority to the engine's scheduler, if that is switched on. Only
// a trusted client may set its own.
func (cl *Caller) setPriority(h http.Header, enabled bool) {
	if cl.Trusted {
		return
	}
	delete(h, priorityHeader)
	delete(h, vllmPriority)
	delete(h, sglangPriority)
	if enabled && cl.Tenant != nil {
		high := strconv.Itoa(cl.priority())
		h[priorityHeader], h[sglangPriority] = []string{high}, []string{high}
		h[vllmPriority] = []string{strconv.Itoa(-cl.priority())} // lower comes first there
	}
}

// priority is the tenant's priority for engines, or the lowest one for a flex request.
func (cl *Caller) priority() int {
	if cl.IsFlex {
		return 0
	}
	return cl.Tenant.Priority
}

// CopyHeader gives the client the backend's headers, apart from the headers of its connection, and
// keeps the gateway's own.
func (c *Client) CopyHeader(from http.Header) {
	stripHopByHop(from)
	to := c.Header
	for name, values := range from {
		if name == "X-Request-Id" || (name == "Request-Id" || strings.HasPrefix(name, "X-Ratelimit-")) && to[name] != nil {
			continue // the gateway's own value stays
		}
		to[name] = values
	}
}
