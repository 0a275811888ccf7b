package proxy

import (
	"context"
	"io"
	"net/http"
	"slices"
	"strings"
	"time"

	lru "github.com/hashicorp/golang-lru/v2"

	"kvca/proxy/backend"
	"kvca/proxy/backend/dialect"
	"kvca/proxy/backend/upstream"
	"kvca/proxy/picker/dataplane"
	"kvca/proxy/request/answer"
	"kvca/proxy/request/apierror"
	"kvca/proxy/request/attempt"
	"kvca/proxy/request/intake"
	"kvca/proxy/request/prompt"
	"kvca/proxy/request/relay"
	"kvca/proxy/status/finding"
	"kvca/router/fleet"
)

// pickerEntry is the entry point for the endpoint picker. It tells a data plane which backend to
// use, and observes the response. Only the data plane retries, since it has the body.
type pickerEntry struct {
	request     request
	plane       dataplane.Stream
	servedPaths *servedPaths
	// routePath is the client's path if it has a prefix that the data plane's route removes, and
	// else "".
	routePath string

	moved   bool // the data plane did not use the reserved backend
	foreign bool // see foreignResponse
	started bool // the client's status has been sent
}

// Pick serves one request that a data plane carries, and returns when its response has ended. It is
// for package picker.
func (p *Proxy) Pick(r *http.Request, plane dataplane.Stream) {
	d := &pickerEntry{plane: plane, servedPaths: p.servedPaths, routePath: p.config().CutRoutePrefix(r.URL)}
	if p.AnswersHealth(r.URL.Path) {
		if own, err := p.local.AskAdmin(r, make(http.Header)); err == nil {
			_ = d.reply(own) // a checker that is gone needs no response
			return
		}
	}
	d.request.open(&p.stages, p.config(), intake.Arrival{Request: r, ResponseHeader: make(http.Header), Upload: plane})
	d.request.serve(d.run, d.fail)
}

// NoteRefusedStream records a stream that the endpoint picker has rejected, and logs each reason
// once a minute at most. It is for package picker.
func (p *Proxy) NoteRefusedStream(reason, from, message string) {
	r, now := p.pickerRefusals, time.Now()
	r.mu.Lock()
	streams := r.byReason[reason].Streams + 1
	r.byReason[reason] = timedRefusal{finding.PickerRefusal{Reason: reason, Streams: streams, From: from, Message: message}, now}
	r.mu.Unlock()
	r.streams.WithLabelValues(reason).Inc()
	if r.lines.Allow(reason, now) {
		r.log.Warn("picker rejected a stream: its request fails, or passes unchecked if the data plane fails open",
			"reason", reason, "from", from, "error", message, "streams", streams)
	}
}

func (d *pickerEntry) run() error {
	c := &d.request.call.Client
	if e := c.Endpoint; e != nil && e.Socket {
		return &apierror.Error{Status: http.StatusNotImplemented, Code: "no_websocket", Message: "The endpoint picker does not support WebSockets: route " + e.Path + " to the address of --listen."}
	}
	return d.request.run(c.Request.Context(), d)
}

func (d *pickerEntry) reply(own *intake.Reply) error {
	return d.plane.Reply(own.Status, own.Header, own.Body)
}

// prepare limits the candidates to the backends that the data plane can reach and accepts.
func (d *pickerEntry) prepare(p *prompt.Prompt) error {
	p.Call.OutOfReach = func(facts *fleet.Backend) bool {
		b := p.Call.Env.Pool.Of(facts)
		return b == nil || b.PlainAddress() == "" || !d.plane.Allows(b.PlainAddress()) || d.wouldLeakKey(b)
	}
	if len(p.Backends) == 0 || slices.ContainsFunc(p.Backends, func(b *fleet.Backend) bool { return !p.Call.OutOfReach(b) }) {
		return nil
	}
	if slices.ContainsFunc(p.Backends, func(b *fleet.Backend) bool { return d.wouldLeakKey(p.Call.Env.Pool.Of(b)) }) {
		return errPickerExposed
	}
	return apierror.Unavailable("no_endpoint", "No backend of this model can be picked: each is outside the data plane's subset, has an https URL, or has not been reached yet.")
}

var errPickerExposed = apierror.Unavailable("no_endpoint",
	"The endpoint picker does not give this model's API key to callers that it can't verify. Its operator can set --picker-tls-client-ca, or --picker-open.")

// wouldLeakKey reports whether picking a backend, which may be nil, would hand its API key to an
// unknown caller.
func (d *pickerEntry) wouldLeakKey(b *backend.Backend) bool {
	return d.request.call.Config.PickerExposed && b != nil && b.HasKey()
}

// send tells the data plane which backend to use, and waits for the response's headers.
func (d *pickerEntry) send(ctx context.Context, t *relay.Try) error {
	b := t.Call.Env.Pool.Of(t.Reservation.Ticket.Backend)
	if b == nil {
		return relay.ClientError(t.Prompt, attempt.RemovedBackend().Err)
	}
	out, err := t.BeginAttempt(b)
	if err != nil {
		return err
	}
	if err := t.Prompt.RefusalOfInputs(b, 0); err != nil { // the status can't be changed later
		return err
	}
	offered := d.request.model.booker.WithFallbacks(b)
	to := dataplane.Destination{Body: out.Body.Data, HidesClient: b.IsProvider()}
	to.Target, to.Header = b.Outgoing(t.Target(), out.Header)
	if d.wouldLeakKey(b) { // a reload has added the key since the decision
		return errPickerExposed
	}
	if d.routePath != "" { // Envoy up to 1.38 cuts the prefix's length off any path, and may abort
		to.Target = ""
	}
	for _, b := range offered {
		to.Addresses = append(to.Addresses, b.PlainAddress())
	}
	if d.plane.Forward(to) != nil {
		return intake.ErrClientGone
	}
	t.Prompt.MeasureIfNearContext(b)
	t.Call.Body.Checksum() // identifies the request if its engine crashes
	t.Call.Body.Release()
	d.awaitResponse(t.WithWork(ctx), t, offered)
	t.NoteEnd()
	return nil
}

func (d *pickerEntry) deliver(t *relay.Try) error {
	switch {
	case t.Outcome.Err == nil:
		return d.passResponse(t)
	case t.End == attempt.Aborted:
		return t.AbortedError()
	}
	return relay.ClientError(t.Prompt, t.Outcome.Err)
}

// fail sends an error of the gateway's own, unless the response has begun.
func (d *pickerEntry) fail(err error) {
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

// passResponse returns the response to the data plane chunk by chunk, and learns from it.
func (d *pickerEntry) passResponse(t *relay.Try) error {
	o := &t.Outcome
	if upstream.IsIncompleteError(o.Response) {
		return relay.IncompleteRefusal(o.Response)
	}
	// The client is not at fault, and its next try will be served.
	if o.Cause == dialect.NoSuchRank && t.Reservation.NamedRank() {
		return &apierror.Error{Status: http.StatusBadGateway, Code: "backend_failed", Message: "The backend has lost the data-parallel rank that the gateway chose. Try again."}
	}
	a := answer.NewReader(o.Response, t.AnswerAPI())
	o.Answer = a
	t.Feedback.NoteHeaders(&a.Scanner)
	t.WatchForTruncation()
	t.Call.Record.Status, d.started = o.Status(), true
	t.Call.Env.Metrics.CountFallback(t.Prompt.FallbackFor())
	if o.Source != nil {
		o.Source.FilterResponseHeader(o.Response.Header)
	}
	t.SetAnswerHeader(o.Response.Header, a.Events)
	err := d.plane.WriteHeader(o.Status(), t.Call.Client.Header)
	if err == nil {
		err = d.passUntilOutput(t)
	}
	for err == nil && a.Err == nil && !a.Suspended() {
		err = d.passChunk(t)
	}
	rest, last := t.Take(), a.Err == io.EOF
	fault := t.FinishAnswer(err)
	if !d.foreign && !d.moved {
		d.request.past.NoteFinalRefusal(t.Result())
	}
	if t.Call.Record.Abandoned {
		return intake.ErrClientGone
	}
	if fault != nil {
		rest, last = slices.Concat(rest, a.ErrorEvent(fault, t.Call.Client.ID)), a.Events
	}
	_ = d.plane.WriteBody(rest, last) // a client that is gone loses nothing
	return nil
}

// passUntilOutput passes a stream on up to its first output, and ends it if that takes longer than
// Config.FirstOutputTimeout. The error comes from a write.
func (d *pickerEntry) passUntilOutput(t *relay.Try) (err error) {
	o := &t.Outcome
	if t.Prompt.Parsed.Background { // the job continues without its stream
		return nil
	}
	a := o.Answer
	inTime := a.LimitOpening(t.Call.Config.FirstOutputTimeout)
	for err == nil && a.Err == nil && !a.Opened() && !a.Failed && !a.Aborted {
		err = d.passChunk(t)
	}
	if !inTime() {
		a.Err = attempt.ErrNoFirstOutput
	}
	return err
}

// passChunk reads the next chunk, and returns it to the data plane unless it is the last. The error
// comes from a write. The reader is Suspended at an engine's error event or abort, which it
// withholds. Judge lets that pass unless the attempt counts as broken.
func (d *pickerEntry) passChunk(t *relay.Try) (err error) {
	o := &t.Outcome
	a := o.Answer
	a.Next()
	if !t.Call.Record.HadOutput {
		t.Call.Record.FirstByte = time.Since(t.Call.Record.Began)
		t.Feedback.NoteOutput(o)
		t.ReleaseRequest()
	}
	t.Feedback.NoteChunk(&a.Scanner)
	// The bytes before an error event or an abort are sent without waiting for Judge.
	if a.Suspended() {
		err = d.passPiece(t.Take())
		t.Judge()
	}
	if err == nil && a.Err == nil {
		err = d.passPiece(t.Take())
	}
	return err
}

func (d *pickerEntry) passPiece(piece []byte) error {
	if len(piece) == 0 {
		return nil
	}
	return d.plane.WriteBody(piece, false)
}

// envoyDecisions are what Envoy writes when its own limits, timeouts and filters end a request.
// They say nothing about the engine.
var envoyDecisions = []string{
	"reset reason: overflow", "no healthy upstream", "upstream request timeout", "stream timeout",
	"upstream max stream duration reached", "drop overload", "local_rate_limited", "RBAC: access denied",
}

// serviceTimeHeader is what Envoy adds to an engine's response. An engine may be behind an Envoy of
// its own.
const serviceTimeHeader = "X-Envoy-Upstream-Service-Time"

// dataPlaneResponse reports whether the data plane has made a response itself, and which failure of
// the engine that shows, if any. The body must be the one given to upstream.Delegated.SetBody, and
// stays unread.
func dataPlaneResponse(resp *http.Response) (failure upstream.Failure, own bool) {
	copied := upstream.CopyError(resp)
	if copied == nil || resp.Header[serviceTimeHeader] != nil {
		return upstream.NoFailure, false
	}
	if resp.Header["X-Envoy-Ratelimited"] != nil {
		return upstream.NoFailure, true
	}
	if resp.Header.Get("Content-Type") != "text/plain" {
		return upstream.NoFailure, false
	}
	body, _ := io.ReadAll(copied.Body) // from memory; a part of the text suffices
	if slices.ContainsFunc(envoyDecisions, func(words string) bool { return strings.Contains(string(body), words) }) {
		return upstream.NoFailure, true
	}
	failure = attempt.ParseEnvoyFailure(body)
	return failure, failure != upstream.NoFailure
}

// awaitResponse waits for the response's headers, moves the ticket to the backend that sent them,
// and learns from them.
func (d *pickerEntry) awaitResponse(ctx context.Context, t *relay.Try, offered []*backend.Backend) {
	o := &t.Outcome
	b, wait := offered[0], ctx
	watch := b.Delegate(ctx)
	defer watch.Close()
	if len(offered) == 1 { // else the data plane may have left a lost backend for the next
		limited, cancel := b.LimitHeaderWait(watch.Context())
		defer cancel()
		wait = limited
	}
	var served string
	sentAt := time.Now()
	if o.Response, served, o.Err = d.plane.AwaitResponse(wait); o.Err == nil {
		if served != "" && served != b.PlainAddress() {
			b.Refusals.ReportSkipped(t.Call.Client.CredentialScope())
			b = d.followDataPlane(ctx, t, b, served)
		}
		watch := b.Delegate(ctx) // ends with the body
		watch.SetBody(o.Response, d.plane.ResponseBody(watch.Context()), t.Call.Client.Request.Header)
	}
	o.Classify(b)
	if !d.moved { // else the data plane has spent some of the time elsewhere
		o.Took = time.Since(sentAt)
	}
	d.noteResponse(t)
}

// followDataPlane moves the reservation to the backend at the address that served the request, and
// returns that backend. If there is none, it only releases the reservation, and returns the picked
// backend.
func (d *pickerEntry) followDataPlane(ctx context.Context, t *relay.Try, picked *backend.Backend, address string) *backend.Backend {
	d.moved = true
	var served *backend.Backend
	all := t.Call.Env.Pool.Backends()
	if i := slices.IndexFunc(all, func(b *backend.Backend) bool { return b.PlainAddress() == address }); i >= 0 {
		served = all[i]
		served.Refusals.ReportReached(t.Call.Client.CredentialScope())
		t.CountAttempt()
	}
	if d.request.model.booker.MoveReservation(ctx, served) {
		return served
	}
	return picked
}

// noteResponse learns the same from an outcome as the HTTP entry point does, if the outcome comes
// from the backend.
func (d *pickerEntry) noteResponse(t *relay.Try) {
	o := &t.Outcome
	var failure upstream.Failure
	if failure, d.foreign = d.foreignResponse(t); d.foreign {
		o.Failure, o.Cause = failure, dialect.UnknownCause
		o.EndSpan(t.Call.Span)
	} else {
		t.Feedback.NoteOutcome(o)
		t.Feedback.NoteCause(o)
	}
	if t.Feedback.HasUnknownSource() {
		o.Source = nil
	}
	if d.routePath != "" && o.Status()/100 == 2 && !t.Call.Client.Endpoint.HasResponseID {
		d.servedPaths.Add(d.routePath, struct{}{})
	}
}

// foreignResponse reports whether a response is something other than the backend's reply at the
// request's endpoint. It also returns the backend failure that such a response shows, if any.
func (d *pickerEntry) foreignResponse(t *relay.Try) (failure upstream.Failure, foreign bool) {
	o := &t.Outcome
	switch {
	case o.Response == nil:
		return upstream.NoFailure, false
	case t.Feedback.HasUnknownSource(), d.routePath != "" && backend.LacksPath(o.Response) && !d.servedPaths.Contains(d.routePath):
		return upstream.NoFailure, true
	}
	return dataPlaneResponse(o.Response)
}

// maxServedPaths bounds servedPaths. The least recently served is forgotten first.
const maxServedPaths = 1024

// servedPaths holds the full paths, route prefix included, that an engine has served successfully.
// Only for those does a 404 show that an engine lacks the endpoint: any other prefix may be a
// client's mistake that no route removes.
type servedPaths = lru.Cache[string, struct{}]

func newServedPaths() *servedPaths {
	paths, _ := lru.New[string, struct{}](maxServedPaths) // fails only for a size below one
	return paths
}
