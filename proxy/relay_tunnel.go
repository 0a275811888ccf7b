package proxy

import (
	"errors"
	"io"
	"net/http"
	"strings"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/internal/apierror"
	"kvca/proxy/internal/websocket"
)

// tunnel connects the client with a backend that has answered 101, until either ends.
func (c *responder) tunnel(t *try) error {
	resp := t.outcome.Response
	end, ok := resp.Body.(io.ReadWriteCloser)
	if !ok || !strings.EqualFold(resp.Header.Get("Upgrade"), "websocket") {
		t.feedback.reportToBreaker(backend.BrokenConnection)
		return clientError(t.prompt, &backend.Error{Backend: t.grant.ticket.Backend.ID, Failure: backend.BrokenConnection, Err: errors.New("it switched to an unexpected protocol")})
	}
	c.call.env.metrics.sockets.Inc()
	defer c.call.env.metrics.sockets.Dec()
	t.grant.ticket.IgnoreTimes() // a handshake computes nothing
	t.grant.ticket.Begin()
	t.feedback.reportToBreaker(backend.NoFailure)
	c.call.record.FirstByte = time.Since(c.call.record.Began)
	c.call.env.metrics.countFallback(t.prompt.fallbackFor())
	c.call.client.copyHeader(resp.Header)
	head := c.call.client.header
	t.setRoutingHeaders(head)
	if protocol := websocket.ChooseProtocol(c.call.caller.subprotocols); protocol != "" && head[websocket.ProtocolHeader] == nil {
		head[websocket.ProtocolHeader] = []string{protocol}
	}
	conn, buffered, err := c.rc.Hijack()
	if err != nil {
		return &apierror.Error{Status: http.StatusInternalServerError, Code: "internal_error", Message: "The connection can't be upgraded to a WebSocket."}
	}
	c.call.record.Status, c.started = http.StatusSwitchingProtocols, true
	head["Connection"], head["Upgrade"] = []string{"Upgrade"}, []string{"websocket"}
	early := make([]byte, buffered.Reader.Buffered())
	_, _ = io.ReadFull(buffered.Reader, early) // they are there
	var keyValid func() bool
	if c.call.caller.tenant != nil {
		keyValid = t.prompt.keyStillValid
	}
	c.call.service.sockets.Carry(websocket.Ends{
		Client: conn, Backend: end, Header: head, Early: early, Idle: c.call.cfg.SocketIdle, WriteIdle: c.call.cfg.WriteIdle, KeyValid: keyValid,
	})
	return nil
}
