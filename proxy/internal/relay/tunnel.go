package relay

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
func (c *Responder) tunnel(t *Try) error {
	resp := t.Outcome.Response
	end, ok := resp.Body.(io.ReadWriteCloser)
	if !ok || !strings.EqualFold(resp.Header.Get("Upgrade"), "websocket") {
		t.Feedback.ReportToBreaker(backend.BrokenConnection)
		return ClientError(t.Prompt, &backend.Error{Backend: t.Reservation.Ticket.Backend.ID, Failure: backend.BrokenConnection, Err: errors.New("it switched to an unexpected protocol")})
	}
	c.call.Env.Metrics.Sockets.Inc()
	defer c.call.Env.Metrics.Sockets.Dec()
	t.Reservation.Ticket.IgnoreTimes() // a handshake computes nothing
	t.Reservation.Ticket.Begin()
	t.Feedback.ReportToBreaker(backend.NoFailure)
	c.call.Record.FirstByte = time.Since(c.call.Record.Began)
	c.call.Env.Metrics.CountFallback(t.Prompt.FallbackFor())
	c.call.Client.CopyHeader(resp.Header)
	head := c.call.Client.Header
	t.setRoutingHeaders(head)
	if protocol := websocket.ChooseProtocol(c.call.Caller.Subprotocols); protocol != "" && head[websocket.ProtocolHeader] == nil {
		head[websocket.ProtocolHeader] = []string{protocol}
	}
	conn, buffered, err := c.rc.Hijack()
	if err != nil {
		return &apierror.Error{Status: http.StatusInternalServerError, Code: "internal_error", Message: "The connection can't be upgraded to a WebSocket."}
	}
	c.call.Record.Status, c.started = http.StatusSwitchingProtocols, true
	head["Connection"], head["Upgrade"] = []string{"Upgrade"}, []string{"websocket"}
	early := make([]byte, buffered.Reader.Buffered())
	_, _ = io.ReadFull(buffered.Reader, early) // they are there
	var keyValid func() bool
	if c.call.Caller.Tenant != nil {
		keyValid = t.Prompt.KeyStillValid
	}
	c.call.Service.Sockets.Carry(websocket.Ends{
		Client: conn, Backend: end, Header: head, Early: early, Idle: c.call.Config.SocketIdle, WriteIdle: c.call.Config.WriteIdle, KeyValid: keyValid,
	})
	return nil
}
