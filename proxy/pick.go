package proxy

import (
	"context"
	"io"
	"net/http"
	"slices"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/internal/answer"
	"kvca/proxy/internal/apierror"
	"kvca/proxy/internal/attempt"
	"kvca/proxy/internal/dataplane"
	"kvca/router"
)

// pick is the endpoint picker's door: it names an admitted request's backend to a data plane, and
// watches the answer pass.
type pick struct {
	admission
	plane   dataplane.Stream
	started bool // the client's status has been sent
}

// Pick serves one request that a data plane carries, and returns when its response has ended. It is
// for package picker.
func (p *Proxy) Pick(r *http.Request, plane dataplane.Stream) {
	x := &pick{plane: plane}
	x.open(p, client{r: r, header: make(http.Header), upload: plane})
	defer x.end()
	if e := x.client.endpoint; e != nil && e.socket {
		x.fail(&apierror.Error{Status: http.StatusNotImplemented, Code: "no_websocket", Message: "The endpoint picker serves no WebSockets: route " + e.path + " to the address of --listen."})
		return
	}
	reply, err := x.admit()
	switch {
	case reply != nil:
		err = plane.Reply(reply.Status, reply.Header, reply.Body)
	case err == nil:
		err = x.forward(r.Context())
	}
	if err != nil {
		x.fail(err)
	}
}

// forward returns nil once the client has a backend's answer.
func (x *pick) forward(ctx context.Context) error {
	if err := x.restrictCandidates(); err != nil {
		return err
	}
	if err := x.awaitTurn(ctx); err != nil {
		return err
	}
	x.routing.request.MaySplit = false // the data plane sends one request
	if err := x.route(ctx); err != nil {
		return x.upstreamError(err)
	}
	b := x.p.pool.Of(x.ticket.Backend)
	if b == nil {
		return x.upstreamError(attempt.RemovedBackend().Err)
	}
	out, err := x.beginAttempt(b)
	if err != nil {
		return err
	}
	offered := x.withFallbacks(b)
	to := dataplane.Destination{Body: out.Body}
	to.Target, to.Header = b.Outgoing(x.routing.target(), out.Header)
	for _, b := range offered {
		to.Addresses = append(to.Addresses, b.PlainAddress())
	}
	if x.plane.Forward(to) != nil {
		return errClientGone
	}
	x.body.release()
	o := x.awaitResponse(ctx, offered)
	defer o.Close()
	if o.Err != nil {
		return x.upstreamError(o.Err)
	}
	return x.passAnswer(&o)
}

// restrictCandidates leaves the backends that the data plane can reach and accepts.
func (x *pick) restrictCandidates() error {
	r := &x.routing
	r.outside = func(facts *router.Backend) bool {
		b := x.p.pool.Of(facts)
		return b == nil || b.PlainAddress() == "" || !x.plane.Allows(b.PlainAddress())
	}
	if len(r.backends) == 0 || slices.ContainsFunc(r.backends, func(b *router.Backend) bool { return !r.outside(b) }) {
		return nil
	}
	return apierror.Unavailable("no_endpoint", "No backend of this model can be picked: each is outside the data plane's subset, has an https URL, or has not been reached yet.")
}

// withFallbacks returns the chosen backend, and behind it the next best that take the same request.
func (x *pick) withFallbacks(chosen *backend.Backend) []*backend.Backend {
	offered := []*backend.Backend{chosen}
	if x.cfg.PickerFallbacks == 0 {
		return offered
	}
	r := &x.routing
	for _, facts := range r.backends {
		if b := x.p.pool.Of(facts); b == nil || b == chosen || !b.TakesRequestFor(chosen) || !isAvailable(facts) {
			r.request.Tried = append(r.request.Tried, facts)
		}
	}
	for range x.cfg.PickerFallbacks {
		d, err := x.explainRoute()
		next := x.p.pool.Get(d.Backend)
		if err != nil || next == nil || !next.TakesRequestFor(chosen) {
			break
		}
		offered, r.request.Tried = append(offered, next), append(r.request.Tried, next.Facts())
	}
	return offered
}

// awaitResponse waits for the response's headers, and moves the ticket to the backend that sent them.
func (x *pick) awaitResponse(ctx context.Context, offered []*backend.Backend) (o attempt.Outcome) {
	b, wait := offered[0], ctx
	if len(offered) == 1 { // else the data plane may have left a lost backend for the next
		watch := b.Delegate(ctx)
		defer watch.Close()
		wait = watch.Context()
	}
	var served string
	if o.Response, served, o.Err = x.plane.AwaitResponse(wait); o.Err == nil {
		if i := slices.IndexFunc(offered, func(b *backend.Backend) bool { return b.PlainAddress() == served }); i > 0 {
			b = offered[i]
			x.moveTicket(ctx, b)
		}
		watch := b.Delegate(ctx) // ends with the body
		watch.SetBody(o.Response, x.plane.ResponseBody(watch.Context()))
	}
	o.Classify(b)
	x.noteOutcome(&o)
	if o.Cause == backend.QueueFull {
		b.ReportFullQueue(x.routing.credentialScope())
	}
	return o
}

// moveTicket books the request on the fallback that has served it.
func (x *pick) moveTicket(ctx context.Context, b *backend.Backend) {
	x.routing.request.Pin, x.routing.request.Tried = b.Facts(), nil
	x.countAttempt()
	_ = x.reroute(ctx) // if b has been removed, the closed ticket stays, and learns nothing
}

// passAnswer hands the response back chunk by chunk, and learns from it.
func (x *pick) passAnswer(o *attempt.Outcome) error {
	if backend.IsIncompleteError(o.Response) {
		return incompleteRefusal(o.Response)
	}
	a := answer.NewReader(o.Response, x.client.endpoint.api(), nil)
	o.Answer = a
	x.noteHeaders(&a.Scanner)
	x.client.status, x.started = o.Status(), true
	x.p.metrics.countFallback(x.routing.models.fallbackFor)
	x.setAnswerHeader(o.Response.Header, a.Events)
	err := x.plane.WriteHeader(x.client.header)
	for err == nil && a.Err == nil {
		a.Next()
		if !x.begun {
			x.result.FirstByte = time.Since(x.result.Began)
			x.noteOutput(o)
			x.releaseRequest()
		}
		if a.Err == nil {
			err = x.plane.WriteBody(a.Chunk, false)
			a.Chunk = nil
		}
	}
	if x.noteClientLeft(a, err) {
		return errClientGone
	}
	last := a.Err == io.EOF
	if fault := x.noteEnd(&a.Scanner, a.Err); fault != nil {
		a.Chunk, last = slices.Concat(a.Chunk, a.ErrorEvent(fault, x.client.id)), a.Events
	}
	_ = x.plane.WriteBody(a.Chunk, last) // a client that is gone loses nothing
	return nil
}

// fail answers an error that the gateway itself makes, unless the response has begun.
func (x *pick) fail(err error) {
	c := &x.client
	fault := c.faultFor(err)
	if fault == nil || x.started {
		return
	}
	c.status, c.code = fault.Status, fault.Code
	w := replyRecorder{localReply{Header: c.header}}
	fault.Write(&w, c.style(), c.id)
	_ = x.plane.Reply(w.reply.Status, w.reply.Header, w.reply.Body) // a client that is gone loses nothing
}

// end is deferred, so it also runs after a panic.
func (x *pick) end() {
	if fault := recover(); fault != nil {
		x.fail(x.notePanic(fault))
	}
	x.close()
}
