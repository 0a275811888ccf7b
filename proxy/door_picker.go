package proxy

import (
	"context"
	"net/http"
	"slices"

	"kvca/proxy/internal/apierror"
	"kvca/proxy/internal/attempt"
	"kvca/proxy/internal/dataplane"
	"kvca/proxy/internal/intake"
	"kvca/proxy/internal/prompt"
	"kvca/proxy/internal/relay"
	"kvca/router"
)

// pickerDoor is the door of the endpoint picker: it names a request's backend to a data plane, and watches the answer pass.
type pickerDoor struct {
	request     request
	plane       dataplane.Stream
	servedPaths *servedPaths
	// routePath is the client's path if it has a prefix that the data plane's route removes, and else "".
	routePath string

	moved   bool // the data plane has sent the request to another backend than the reserved one
	foreign bool // see foreignResponse
	started bool // the client's status has been sent
}

// Pick serves one request that a data plane carries, and returns when its response has ended. It is
// for package picker.
func (p *Proxy) Pick(r *http.Request, plane dataplane.Stream) {
	d := &pickerDoor{plane: plane, servedPaths: p.servedPaths, routePath: p.config().CutRoutePrefix(r.URL)}
	if p.AnswersHealth(r.URL.Path) {
		if own, err := p.local.AskAdmin(r, make(http.Header)); err == nil {
			_ = d.reply(own) // a checker that is gone needs no answer
			return
		}
	}
	d.request.open(&p.stages, p.config(), intake.Arrival{Request: r, ResponseHeader: make(http.Header), Upload: plane})
	d.request.serve(d.run, d.fail)
}

func (d *pickerDoor) run() error {
	c := &d.request.call.Client
	if e := c.Endpoint; e != nil && e.Socket {
		return &apierror.Error{Status: http.StatusNotImplemented, Code: "no_websocket", Message: "The endpoint picker serves no WebSockets: route " + e.Path + " to the address of --listen."}
	}
	return d.request.run(c.Request.Context(), d)
}

func (d *pickerDoor) reply(own *intake.Reply) error {
	return d.plane.Reply(own.Status, own.Header, own.Body)
}

// prepare leaves the backends that the data plane can reach and accepts.
func (d *pickerDoor) prepare(p *prompt.Prompt) error {
	p.Call.OutOfReach = func(facts *router.Backend) bool {
		b := p.Call.Env.Pool.Of(facts)
		return b == nil || b.PlainAddress() == "" || !d.plane.Allows(b.PlainAddress())
	}
	if len(p.Backends) == 0 || slices.ContainsFunc(p.Backends, func(b *router.Backend) bool { return !p.Call.OutOfReach(b) }) {
		return nil
	}
	return apierror.Unavailable("no_endpoint", "No backend of this model can be picked: each is outside the data plane's subset, has an https URL, or has not been reached yet.")
}

// send names the backend to the data plane, and waits for the response's headers.
func (d *pickerDoor) send(ctx context.Context, t *relay.Try) error {
	b := t.Call.Env.Pool.Of(t.Reservation.Ticket.Backend)
	if b == nil {
		return relay.ClientError(t.Prompt, attempt.RemovedBackend().Err)
	}
	out, err := t.BeginAttempt(b)
	if err != nil {
		return err
	}
	offered := d.request.model.booker.WithFallbacks(b)
	to := dataplane.Destination{Body: out.Body}
	to.Target, to.Header = b.Outgoing(t.Prompt.Target(), out.Header)
	if d.routePath != "" { // Envoy up to 1.38 cuts the prefix's length off any path, and may abort
		to.Target = ""
	}
	for _, b := range offered {
		to.Addresses = append(to.Addresses, b.PlainAddress())
	}
	if d.plane.Forward(to) != nil {
		return intake.ErrClientGone
	}
	t.Call.Body.Checksum() // names the request if its engine crashes
	t.Call.Body.Release()
	d.awaitResponse(t.WithWork(ctx), t, offered)
	t.NoteEnd()
	return nil
}

func (d *pickerDoor) deliver(t *relay.Try) error {
	switch {
	case t.Outcome.Err == nil:
		return d.passAnswer(t)
	case t.End == attempt.Aborted:
		return t.AbortedError()
	}
	return relay.ClientError(t.Prompt, t.Outcome.Err)
}

// fail answers an error that the gateway itself makes, unless the response has begun.
func (d *pickerDoor) fail(err error) {
	c := &d.request.call
	fault := c.Client.FaultFor(err)
	if fault == nil || d.started {
		return
	}
	c.Record.Status, c.Record.Code = fault.Status, fault.Code
	w := intake.ReplyRecorder{Reply: intake.Reply{Header: c.Client.Header}}
	fault.Write(&w, c.Client.Style(), c.Client.ID)
	_ = d.reply(&w.Reply) // a client that is gone loses nothing
}
