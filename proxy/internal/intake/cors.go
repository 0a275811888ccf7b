package intake

import (
	"net/http"
	"slices"
	"strings"

	"kvca/proxy/internal/headers"
)

const (
	maxAskedHeaders = 4 << 10 // of what a preflight asks for
	preflightAge    = "600"   // seconds for which a browser need not ask again
	exposedHeaders  = "X-Request-Id, Request-Id, X-KVCA-Model, Retry-After, X-Should-Retry"
	corsPrefix      = "Access-Control-"
)

// HandleCORS lets pages of allowed origins read the answer, and answers OPTIONS. It returns nil for
// other requests.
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

// setAllowOrigin says in the answer's header which origin may read it.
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

// StripBackendCORS takes out what a backend says of origins: the gateway decides. Engines
// often allow every page.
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
