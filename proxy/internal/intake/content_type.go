package intake

import (
	"bytes"
	"mime"
	"strings"
)

// ReadsAsJSON reports whether the body is parsed. Engines parse JSON whatever its Content-Type, so
// the gateway parses all but forms. At the paths of --path it parses what claims to be JSON or
// begins like it.
func (c *Client) ReadsAsJSON(body []byte) bool {
	if c.IsForm() {
		return false
	}
	return !c.Endpoint.Custom || c.isJSON() || bytes.HasPrefix(bytes.TrimLeft(body, " \t\r\n"), []byte("{"))
}

// isJSON reports whether the body claims to be JSON, or claims nothing.
func (c *Client) isJSON() bool {
	t := c.Request.Header.Get("Content-Type")
	if t == "" {
		return true
	}
	kind, _, err := mime.ParseMediaType(t)
	return err == nil && (kind == "application/json" || strings.HasSuffix(kind, "+json"))
}

// FormBoundary returns the boundary of a multipart form, or "" for another body.
func (c *Client) FormBoundary() string {
	kind, params, err := mime.ParseMediaType(c.Request.Header.Get("Content-Type"))
	if err != nil || kind != "multipart/form-data" {
		return ""
	}
	return params["boundary"]
}

// IsForm reports whether the body is a multipart form at an endpoint that takes forms. Elsewhere an
// engine may parse it as JSON, so the gateway does too.
func (c *Client) IsForm() bool {
	return (c.Endpoint.Form || c.Endpoint.Custom) && c.FormBoundary() != ""
}
