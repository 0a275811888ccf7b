package proxy

import (
	"net/http"
	"strconv"
)

// nginxBufferingHeader switches off nginx's buffering of a stream.
const nginxBufferingHeader = "X-Accel-Buffering"

// setAnswerHeader completes the client's header with a backend's, which it changes.
func (t *try) setAnswerHeader(from http.Header, stream bool) {
	c := &t.call.client
	c.stripBackendCORS(from)
	c.copyHeader(from)
	t.setRoutingHeaders(c.header)
	if stream {
		c.header[nginxBufferingHeader] = []string{"no"}
		delete(c.header, "Content-Length") // comments or an error event may be added
	}
}

// setRoutingHeaders names the model of a fallback, and adds the debug headers.
func (t *try) setRoutingHeaders(h http.Header) {
	if t.prompt.fallbackFor() != "" && h["X-Kvca-Model"] == nil {
		h["X-Kvca-Model"] = []string{t.prompt.parsed.Model}
	}
	if !t.call.cfg.DebugHeaders {
		return
	}
	d := &t.grant.ticket.Decision
	h["X-Kvca-Node"] = []string{t.call.cfg.Node}
	h["X-Kvca-Backend"] = []string{d.Backend}
	h["X-Kvca-Reason"] = []string{string(d.Reason)}
	h["X-Kvca-Matched-Blocks"] = []string{strconv.Itoa(d.MatchedBlocks)}
	h["X-Kvca-Chain-Blocks"] = []string{strconv.Itoa(d.ChainBlocks)}
	if tokens, ok := t.grant.ticket.Predicted(); ok {
		h["X-Kvca-Predicted-Tokens"] = []string{strconv.FormatInt(tokens, 10)}
	}
	if d.Rank != nil {
		h["X-Kvca-Rank"] = []string{strconv.Itoa(*d.Rank)}
	}
	if d.Prefill != "" {
		h["X-Kvca-Prefill-Backend"] = []string{d.Prefill}
	}
	if d.Index != "" {
		h["X-Kvca-Index"] = []string{d.Index}
	}
	if d.Fallback != "" {
		h["X-Kvca-Fallback"] = []string{d.Fallback}
	}
}
