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
	foreign bool // see foreignResponse
	// routePath is the client's path if it has a prefix that the data plane's route removes, and else "".
	routePath string
}

// Pick serves one request that a data plane carries, and returns when its response has ended. It is
// for package picker.
func (p *Proxy) Pick(r *http.Request, plane dataplane.Stream) {
	x := &pick{plane: plane, routePath: p.config().cutRoutePrefix(r.URL)}
	if p.AnswersHealth(r.URL.Path) {
		if reply, err := p.askAdmin(r, make(http.Header)); err == nil {
			_ = plane.Reply(reply.Status, reply.Header, reply.Body) // a checker that is gone needs no answer
			return
		}
	}
	x.open(p, client{r: r, header: make(http.Header), upload: plane})
	x.serve(x.answer, x.fail)
}

// answer returns nil once the client has an answer.
func (x *pick) answer() error {
	if e := x.client.endpoint; e != nil && e.socket {
		return &apierror.Error{Status: http.StatusNotImplemented, Code: "no_websocket", Message: "The endpoint picker serves no WebSockets: route " + e.path + " to the address of --listen."}
	}
	reply, err := x.admit()
	if err != nil {
		return err
	}
	if reply != nil {
		return x.plane.Reply(reply.Status, reply.Header, reply.Body)
	}
	return x.forward(x.client.r.Context())
}

// forward returns nil once the client has a backend's answer.
func (x *pick) forward(ctx context.Context) error {
	if err := x.restrictCandidates(); err != nil {
		return err
	}
	if err := x.takeTurn(ctx); err == router.ErrNoBackend {
		return x.upstreamError(err)
	} else if err != nil {
		return err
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
	if x.routePath != "" { // Envoy up to 1.38 cuts the prefix's length off any path, and may abort
		to.Target = ""
	}
	for _, b := range offered {
		to.Addresses = append(to.Addresses, b.PlainAddress())
	}
	if x.plane.Forward(to) != nil {
		return errClientGone
	}
	x.body.release()
	o := x.awaitResponse(x.withWork(ctx), offered)
	defer o.Close()
	x.noteEnd(&o)
	if x.end == attempt.Aborted && o.Err != nil {
		return x.abortedError()
	}
	if o.Source != nil && (o.Failure == backend.BrokenConnection || o.HasInternalError()) && x.addVictim(nil, o.Source).AtLimit() {
		o.ForbidRetry()
	}
	if o.Err != nil {
		return x.upstreamError(o.Err)
	}
	return x.passAnswer(&o)
}

// restrictCandidates leaves the backends that the data plane can reach and accepts.
func (x *pick) restrictCandidates() error {
	r := &x.routing
	r.request.MaySplit = false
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
	r.request.MayWait = false
	named, ranked := x.ticket.Rank()
	for _, facts := range r.backends {
		if b := x.p.pool.Of(facts); b == nil || b == chosen || !b.TakesRequestFor(chosen) || !isAvailable(facts) || ranked && !b.SharesRankNumber(chosen, named) {
			r.ruleOut(facts, excludedNoFallback)
		}
	}
	for range x.cfg.PickerFallbacks {
		d, err := x.explainRoute()
		next := x.p.pool.Get(d.Backend)
		if err != nil || next == nil || !next.TakesRequestFor(chosen) {
			break
		}
		offered = append(offered, next)
		r.ruleOut(next.Facts(), excludedNoFallback)
	}
	return offered
}

// passAnswer hands the response back chunk by chunk, and learns from it.
func (x *pick) passAnswer(o *attempt.Outcome) error {
	if backend.IsIncompleteError(o.Response) {
		return incompleteRefusal(o.Response)
	}
	if o.Cause == backend.NoSuchRank && x.namedRank() { // the client is not to blame, and its next try is served
		return &apierror.Error{Status: http.StatusBadGateway, Code: "backend_failed", Message: "The backend has lost the data-parallel rank that the gateway chose. Try again."}
	}
	a := answer.NewReader(o.Response, x.client.endpoint.api().At(o.Source), nil)
	o.Answer = a
	x.noteHeaders(&a.Scanner)
	x.client.status, x.started = o.Status(), true
	x.p.metrics.countFallback(x.routing.models.fallbackFor)
	x.setAnswerHeader(o.Response.Header, a.Events)
	err := x.plane.WriteHeader(o.Status(), x.client.header)
	if err == nil {
		err = x.passUntilOutput(o)
	}
	for err == nil && a.Err == nil && !a.Suspended() {
		err = x.passChunk(o)
	}
	rest, last := a.Take(), a.Err == io.EOF
	fault := x.finishAnswer(o, err)
	x.noteFinalRefusal(o)
	if x.result.Abandoned {
		return errClientGone
	}
	if fault != nil {
		rest, last = slices.Concat(rest, a.ErrorEvent(fault, x.client.id)), a.Events
	}
	_ = x.plane.WriteBody(rest, last) // a client that is gone loses nothing
	return nil
}

// noteFinalRefusal tells the pool of an unexplained refusal. No further attempt can show whose fault it was, so an
// engine that keeps refusing requests with a rank loses its ranks.
func (x *pick) noteFinalRefusal(o *attempt.Outcome) {
	if x.foreign || !x.isUnexplained(o) {
		return
	}
	b, kind := o.Source, x.routing.kind()
	repeated := b.Refuses(kind)
	x.noteUnexplained(o)
	if x.namedRank() && repeated && (!b.HasServed() || x.refusals.avoided) {
		b.ReportRefusedRanks()
	}
}

// passUntilOutput passes a stream on up to its first output, and ends it if that takes longer than
// Config.FirstOutputTimeout. The error is that of a write.
func (x *pick) passUntilOutput(o *attempt.Outcome) (err error) {
	if x.routing.parsed.Background { // it goes on without its stream
		return nil
	}
	a := o.Answer
	inTime := a.LimitOpening(x.cfg.FirstOutputTimeout)
	for err == nil && a.Err == nil && !a.Opened() && !a.Failed && !a.Aborted {
		err = x.passChunk(o)
	}
	if !inTime() {
		a.Err = attempt.ErrNoFirstOutput
	}
	return err
}

// passChunk reads the next chunk, and hands it back unless it is the last. The error is that of a write.
func (x *pick) passChunk(o *attempt.Outcome) (err error) {
	a := o.Answer
	a.Next()
	if !x.begun {
		x.result.FirstByte = time.Since(x.result.Began)
		x.noteOutput(o)
		x.releaseRequest()
	}
	if a.Suspended() { // what stands before an error event or an abort does not wait for the judgement
		err = x.passPiece(a.Take())
		x.judge(o)
	}
	if err == nil && a.Err == nil {
		err = x.passPiece(a.Take())
	}
	return err
}

func (x *pick) passPiece(piece []byte) error {
	if len(piece) == 0 {
		return nil
	}
	return x.plane.WriteBody(piece, false)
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
