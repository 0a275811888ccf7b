package proxy

import (
	"context"
	"net/http"
	"slices"

	"kvca/proxy/internal/apierror"
	"kvca/proxy/internal/attempt"
	"kvca/proxy/internal/dataplane"
	"kvca/router"
)

// pickerDoor is the door of the endpoint picker: it names a request's backend to a data plane, and watches the answer pass.
type pickerDoor struct {
	request     request
	plane       dataplane.Stream
	servedPaths *servedPaths
	// routePath is the client's path if it has a prefix that the data plane's route removes, and else "".
	routePath string

	moved   bool // the data plane has sent the request to another backend than the granted one
	foreign bool // see foreignResponse
	started bool // the client's status has been sent
}

// Pick serves one request that a data plane carries, and returns when its response has ended. It is
// for package picker.
func (p *Proxy) Pick(r *http.Request, plane dataplane.Stream) {
	d := &pickerDoor{plane: plane, servedPaths: p.servedPaths, routePath: p.config().cutRoutePrefix(r.URL)}
	if p.AnswersHealth(r.URL.Path) {
		if own, err := p.local.askAdmin(r, make(http.Header)); err == nil {
			_ = d.reply(own) // a checker that is gone needs no answer
			return
		}
	}
	d.request.open(&p.stages, p.config(), arrival{request: r, responseHeader: make(http.Header), upload: plane})
	d.request.serve(d.run, d.fail)
}

func (d *pickerDoor) run() error {
	c := &d.request.call.client
	if e := c.endpoint; e != nil && e.socket {
		return &apierror.Error{Status: http.StatusNotImplemented, Code: "no_websocket", Message: "The endpoint picker serves no WebSockets: route " + e.path + " to the address of --listen."}
	}
	return d.request.run(c.r.Context(), d)
}

func (d *pickerDoor) reply(own *localReply) error {
	return d.plane.Reply(own.Status, own.Header, own.Body)
}

// prepare leaves the backends that the data plane can reach and accepts.
func (d *pickerDoor) prepare(p *modelPrompt) error {
	p.call.outOfReach = func(facts *router.Backend) bool {
		b := p.call.env.Pool.Of(facts)
		return b == nil || b.PlainAddress() == "" || !d.plane.Allows(b.PlainAddress())
	}
	if len(p.backends) == 0 || slices.ContainsFunc(p.backends, func(b *router.Backend) bool { return !p.call.outOfReach(b) }) {
		return nil
	}
	return apierror.Unavailable("no_endpoint", "No backend of this model can be picked: each is outside the data plane's subset, has an https URL, or has not been reached yet.")
}

// send names the backend to the data plane, and waits for the response's headers.
func (d *pickerDoor) send(ctx context.Context, t *try) error {
	b := t.call.env.Pool.Of(t.grant.ticket.Backend)
	if b == nil {
		return clientError(t.prompt, attempt.RemovedBackend().Err)
	}
	out, err := t.beginAttempt(b)
	if err != nil {
		return err
	}
	offered := d.request.model.booker.withFallbacks(b)
	to := dataplane.Destination{Body: out.Body}
	to.Target, to.Header = b.Outgoing(t.prompt.target(), out.Header)
	if d.routePath != "" { // Envoy up to 1.38 cuts the prefix's length off any path, and may abort
		to.Target = ""
	}
	for _, b := range offered {
		to.Addresses = append(to.Addresses, b.PlainAddress())
	}
	if d.plane.Forward(to) != nil {
		return errClientGone
	}
	t.call.body.release()
	d.awaitResponse(t.withWork(ctx), t, offered)
	t.noteEnd()
	return nil
}

func (d *pickerDoor) deliver(t *try) error {
	switch {
	case t.outcome.Err == nil:
		return d.passAnswer(t)
	case t.end == attempt.Aborted:
		return t.abortedError()
	}
	return clientError(t.prompt, t.outcome.Err)
}

// fail answers an error that the gateway itself makes, unless the response has begun.
func (d *pickerDoor) fail(err error) {
	c := &d.request.call
	fault := c.client.faultFor(err)
	if fault == nil || d.started {
		return
	}
	c.record.Status, c.record.Code = fault.Status, fault.Code
	w := replyRecorder{reply: localReply{Header: c.client.header}}
	fault.Write(&w, c.client.style(), c.client.id)
	_ = d.reply(&w.reply) // a client that is gone loses nothing
}
