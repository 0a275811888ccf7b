package proxy

import (
	"errors"
	"io"
	"net/http"
	"net/url"
	"strings"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/internal/apierror"
	"kvca/proxy/internal/websocket"
	"kvca/state/cbr"
)

// identifySocket finds a WebSocket's model in its query. The gateway does not read its messages.
func (r *routing) identifySocket() error {
	if r.parsedAt.IsZero() && !websocket.IsRequested(r.client.r) { // what asks for it is gone once it was sent
		if r.client.r.ProtoMajor == 1 { // in later versions the header is a fault
			r.client.header["Upgrade"], r.client.header["Connection"] = []string{"websocket"}, []string{"Upgrade"}
		}
		return &apierror.Error{Status: http.StatusUpgradeRequired, Code: "upgrade_required", Message: "The path " + r.client.endpoint.path + " is for WebSockets: connect by HTTP/1.1 with Upgrade: websocket."}
	}
	r.rewrittenTarget = ""
	query, err := url.ParseQuery(r.client.r.URL.RawQuery)
	if err != nil {
		return apierror.BadRequest("invalid_query", "The query string is ambiguous or malformed: "+err.Error()+".", "")
	}
	names := query["model"]
	if len(names) > 1 {
		return apierror.BadRequest("ambiguous_model", "The address names its model more than once: send one \"model\".", "model")
	}
	name := strings.Join(names, "")
	if name == "" {
		return r.identifyWithoutModel(cbr.Request{}, 0)
	}
	model, _, err := r.models.resolveModel(name)
	if err != nil {
		return err
	}
	r.setModel(cbr.Request{Model: model, ClientModel: name}, 0)
	if name != model {
		r.rewrittenTarget = r.client.r.URL.EscapedPath() + "?" + websocket.WithModel(r.client.r.URL.RawQuery, model)
	}
	return nil
}

// acquireSocketSlot counts a WebSocket toward Config.MaxSockets. It runs before the queue and the backend,
// so that concurrent handshakes stay within the bound, and none waits in vain.
func (x *exchange) acquireSocketSlot() error {
	if !x.client.endpoint.socket {
		return nil
	}
	most := x.cfg.MaxSockets - int(x.headroom()*float64(x.cfg.MaxSockets))
	if x.hasSocketSlot = x.p.sockets.AcquireSlot(most); !x.hasSocketSlot {
		return apierror.Unavailable("gateway_busy", "The gateway is at its limit of open WebSockets. Try again shortly.")
	}
	return nil
}

// releaseSocketSlot undoes acquireSocketSlot. A second call does nothing.
func (x *admission) releaseSocketSlot() {
	if x.hasSocketSlot {
		x.hasSocketSlot = false
		x.p.sockets.ReleaseSlot()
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
	x.ticket.IgnoreTimes() // a handshake computes nothing
	x.ticket.Begin()
	x.reportToBreaker(backend.NoFailure)
	x.result.FirstByte = time.Since(x.result.Began)
	x.p.metrics.countFallback(x.routing.models.fallbackFor)
	x.client.copyHeader(resp.Header)
	head := x.client.header
	x.setRoutingHeaders(head)
	if protocol := websocket.ChooseProtocol(x.caller.subprotocols); protocol != "" && head[websocket.ProtocolHeader] == nil {
		head[websocket.ProtocolHeader] = []string{protocol}
	}
	conn, buffered, err := x.out.rc.Hijack()
	if err != nil {
		return &apierror.Error{Status: http.StatusInternalServerError, Code: "internal_error", Message: "The connection can't be upgraded to a WebSocket."}
	}
	x.client.status, x.out.started = http.StatusSwitchingProtocols, true
	head["Connection"], head["Upgrade"] = []string{"Upgrade"}, []string{"websocket"}
	early := make([]byte, buffered.Reader.Buffered())
	_, _ = io.ReadFull(buffered.Reader, early) // they are there
	var keyValid func() bool
	if x.caller.tenant != nil {
		keyValid = x.keyStillValid
	}
	x.p.sockets.Carry(websocket.Ends{
		Client: conn, Backend: end, Header: head, Early: early, Idle: x.cfg.SocketIdle, WriteIdle: x.cfg.WriteIdle, KeyValid: keyValid,
	})
	return nil
}

// CutSockets closes every WebSocket and refuses new ones. http.Server.Shutdown ignores WebSockets,
// so call this when the drain time is over, and then wait for their handlers.
func (p *Proxy) CutSockets() { p.sockets.Cut() }
