package proxy

import (
	"bytes"
	"mime"
	"strings"
)

// readsAsJSON reports whether the body is parsed. Engines parse JSON whatever its Content-Type, so
// the gateway parses all but forms. At the paths of --path it parses what claims to be JSON or
// begins like it.
func (c *client) readsAsJSON(body []byte) bool {
	if c.isForm() {
		return false
	}
	return !c.endpoint.custom || c.isJSON() || bytes.HasPrefix(bytes.TrimLeft(body, " \t\r\n"), []byte("{"))
}

// isJSON reports whether the body claims to be JSON, or claims nothing.
func (c *client) isJSON() bool {
	t := c.r.Header.Get("Content-Type")
	if t == "" {
		return true
	}
	kind, _, err := mime.ParseMediaType(t)
	return err == nil && (kind == "application/json" || strings.HasSuffix(kind, "+json"))
}

// formBoundary returns the boundary of a multipart form, or "" for another body.
func (c *client) formBoundary() string {
	kind, params, err := mime.ParseMediaType(c.r.Header.Get("Content-Type"))
	if err != nil || kind != "multipart/form-data" {
		return ""
	}
	return params["boundary"]
}

// isForm reports whether the body is a multipart form at an endpoint that takes forms. Elsewhere an
// engine may parse it as JSON, so the gateway does too.
func (c *client) isForm() bool {
	return (c.endpoint.form || c.endpoint.custom) && c.formBoundary() != ""
}
