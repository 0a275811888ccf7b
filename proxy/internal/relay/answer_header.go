package relay

import (
	"net/http"
	"strconv"
)

// nginxBufferingHeader switches off nginx's buffering of a stream.
const nginxBufferingHeader = "X-Accel-Buffering"

// SetAnswerHeader completes the client's header with a backend's, which it changes.
func (t *Try) SetAnswerHeader(from http.Header, stream bool) {
	c := &t.Call.Client
	c.StripBackendCORS(from)
	c.CopyHeader(from)
	t.setRoutingHeaders(c.Header)
	if stream {
		c.Header[nginxBufferingHeader] = []string{"no"}
		delete(c.Header, "Content-Length") // keep-alives or an error event may be added
	}
}

// setRoutingHeaders names the model of a fallback, and adds the debug headers.
func (t *Try) setRoutingHeaders(h http.Header) {
	if t.Prompt.FallbackFor() != "" && h["X-Kvca-Model"] == nil {
		h["X-Kvca-Model"] = []string{t.Prompt.Parsed.Model}
	}
	if !t.Call.Config.DebugHeaders {
		return
	}
	d := &t.Reservation.Ticket.Decision
	h["X-Kvca-Node"] = []string{t.Call.Config.Node}
	h["X-Kvca-Backend"] = []string{d.Backend}
	h["X-Kvca-Reason"] = []string{string(d.Reason)}
	h["X-Kvca-Matched-Blocks"] = []string{strconv.Itoa(d.MatchedBlocks)}
	h["X-Kvca-Chain-Blocks"] = []string{strconv.Itoa(d.ChainBlocks)}
	if tokens, ok := t.Reservation.Ticket.Predicted(); ok {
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
