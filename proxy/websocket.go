package proxy

import (
	"errors"
	"io"
	"net/http"
	"net/url"
	"strings"
	"time"

	"golang.org/x/net/http/httpguts"

	"kvca/proxy/backend"
	"kvca/proxy/internal/apierror"
	"kvca/state/cbr"
)

// identifySocket finds a WebSocket's model in its query. The gateway does not read its messages.
func (r *routing) identifySocket() error {
	if r.parsedAt.IsZero() && !wantsSocket(r.client.r) { // what asks for it is gone once it was sent
		if r.client.r.ProtoMajor == 1 { // in later versions the header is a fault
			r.client.w.Header()["Upgrade"], r.client.w.Header()["Connection"] = []string{"websocket"}, []string{"Upgrade"}
		}
		return &apierror.Error{Status: http.StatusUpgradeRequired, Code: "upgrade_required", Message: "The path " + r.client.endpoint.path + " is for WebSockets: connect by HTTP/1.1 with Upgrade: websocket."}
	}
	r.rewrittenTarget = ""
	query, err := url.ParseQuery(r.client.r.URL.RawQuery)
	if err != nil {
		return apierror.BadRequest("invalid_query", "The query can't be read without doubt: "+err.Error()+".", "")
	}
	names := query["model"]
	if len(names) > 1 {
		return apierror.BadRequest("ambiguous_model", "The address names its model more than once: send one \"model\".", "model")
	}
	name := strings.Join(names, "")
	if name == "" {
		return r.identifyWithoutModel()
	}
	model, _, err := r.models.resolveModel(name)
	if err != nil {
		return err
	}
	r.setModel(cbr.Request{Model: model, ClientModel: name}, 0)
	if name != model {
		r.rewrittenTarget = r.client.r.URL.EscapedPath() + "?" + withModel(r.client.r.URL.RawQuery, model)
	}
	return nil
}

// wantsSocket reports whether the request asks for a WebSocket in the way of HTTP/1.1.
func wantsSocket(r *http.Request) bool {
	return r.ProtoMajor == 1 && strings.EqualFold(r.Header.Get("Upgrade"), "websocket") && httpguts.HeaderValuesContainsToken(r.Header["Connection"], "upgrade")
}

// withModel is a query whose model is another one; the rest of it stays as it is
// spelled.
func withModel(query, model string) string {
	pairs := strings.Split(query, "&")
	for i, pair := range pairs {
		key, _, _ := strings.Cut(pair, "=")
		if plain, err := url.QueryUnescape(key); err == nil && plain == "model" {
			pairs[i] = "model=" + url.QueryEscape(model)
		}
	}
	return strings.Join(pairs, "&")
}

// keyProtocol is how browsers, which can't set headers of a WebSocket, send a key: as
// the end of one of the subprotocols that they offer.
const keyProtocol = "openai-insecure-api-key."

// protocolHeader is the header in which a client offers subprotocols, and an engine chooses one.
const protocolHeader = "Sec-Websocket-Protocol"

// chooseProtocol is the subprotocol to answer with where the engine chose none: browsers close
// a WebSocket when none of what they offered is chosen. It is "" where none was offered, and
// one with a key only where there is no other.
func chooseProtocol(offered []string) (chosen string) {
	for word := range strings.SplitSeq(strings.Join(offered, ","), ",") {
		switch word = strings.TrimSpace(word); {
		case word == "realtime":
			return word
		case word != "" && (chosen == "" || strings.HasPrefix(chosen, keyProtocol)):
			chosen = word
		}
	}
	return chosen
}

// moveKeyToHeader takes a key out of the offered subprotocols, to where keys are looked for.
func moveKeyToHeader(h http.Header) {
	var left []string
	var keys []string
	for word := range strings.SplitSeq(strings.Join(h[protocolHeader], ","), ",") {
		word = strings.TrimSpace(word)
		if found, ok := strings.CutPrefix(word, keyProtocol); ok {
			keys = append(keys, found)
		} else if word != "" {
			left = append(left, word)
		}
	}
	if len(keys) == 0 {
		return
	}
	if delete(h, protocolHeader); len(left) > 0 {
		h[protocolHeader] = []string{strings.Join(left, ", ")}
	}
	if h["Authorization"] == nil {
		h["Authorization"] = []string{"Bearer " + keys[0]}
	}
	h["Api-Key"] = append(h["Api-Key"], keys...) // keys that differ are for Find to refuse
}

// acquireSocketSlot counts a WebSocket toward Config.MaxSockets. It runs before the queue and the backend,
// so that concurrent handshakes stay within the bound, and none waits in vain.
func (x *exchange) acquireSocketSlot() error {
	if !x.client.endpoint.socket {
		return nil
	}
	if x.hasSocketSlot = x.p.sockets.acquireSlot(x.cfg.MaxSockets); !x.hasSocketSlot {
		return apierror.Unavailable("gateway_busy", "The gateway has as many WebSockets open as it may. Try again shortly.")
	}
	return nil
}

// releaseSocketSlot undoes acquireSocketSlot. A second call does nothing.
func (x *exchange) releaseSocketSlot() {
	if x.hasSocketSlot {
		x.hasSocketSlot = false
		x.p.sockets.releaseSlot()
	}
}

// tunnel connects the client with a backend that has answered 101, until either ends.
func (x *exchange) tunnel(resp *http.Response) error {
	end, ok := resp.Body.(io.ReadWriteCloser)
	if !ok || !strings.EqualFold(resp.Header.Get("Upgrade"), "websocket") {
		x.reportToBreaker(backend.BrokenConnection)
		return x.upstreamError(&backend.Error{Backend: x.ticket.Backend.ID, Failure: backend.BrokenConnection, Err: errors.New("it switched to an unexpected protocol")})
	}
	x.p.metrics.sockets.Inc()
	defer x.p.metrics.sockets.Dec()
	x.ticket.Begin()
	x.reportToBreaker(backend.NoFailure)
	x.result.FirstByte = time.Since(x.result.Began)
	x.p.metrics.countFallback(x.routing.models.fallbackFor)
	x.client.copyHeader(resp.Header)
	head := x.client.w.Header()
	x.setRoutingHeaders(head)
	if protocol := chooseProtocol(x.caller.subprotocols); protocol != "" && head[protocolHeader] == nil {
		head[protocolHeader] = []string{protocol}
	}
	conn, buffered, err := http.NewResponseController(x.client.w).Hijack()
	if err != nil {
		return &apierror.Error{Status: http.StatusInternalServerError, Code: "internal_error", Message: "The connection can't be made a WebSocket."}
	}
	x.client.status, x.client.started = http.StatusSwitchingProtocols, true
	head["Connection"], head["Upgrade"] = []string{"Upgrade"}, []string{"websocket"}
	early := make([]byte, buffered.Reader.Buffered())
	_, _ = io.ReadFull(buffered.Reader, early) // they are there
	var keyValid func() bool
	if x.caller.tenant != nil {
		keyValid = x.keyStillValid
	}
	s := newSocketTunnel(conn, &backendWriter{ReadWriteCloser: end, idle: x.cfg.WriteIdle}, x.cfg.SocketIdle, keyValid)
	defer s.close()
	x.p.sockets.add(s)
	defer x.p.sockets.remove(s)
	if s.sendHandshake(head, early, x.cfg.WriteIdle) {
		s.run(x.cfg.WriteIdle)
	}
	return nil
}
