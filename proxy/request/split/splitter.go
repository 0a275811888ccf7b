package split

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"log/slog"
	"maps"
	"net/http"
	"net/netip"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/internal/collect"
	"kvca/internal/ratelog"
	"kvca/proxy/backend"
	"kvca/proxy/backend/bodyfilter"
	"kvca/proxy/backend/upstream"
	"kvca/proxy/kvindex/kvlookup"
	"kvca/proxy/request/answer"
	"kvca/proxy/request/attempt"
	"kvca/proxy/status/observe"
	"kvca/router/fleet"
	"kvca/router/query"
	"kvca/router/ticket"
)

// maxSends is how many times engines may get each subrequest of a disaggregated request. A plain
// request in place of the decode request counts as one.
const maxSends = 2

// Splitter sends a request whose ticket reserves two engines, and says how to recover from the
// failures that only a pair has. It is for one model, and belongs to the request's goroutine.
type Splitter struct {
	service  *Service
	client   context.Context
	request  Request
	ticket   *ticket.Ticket // of the current attempt
	protocol string         // the current pair's label in metrics

	prefills, decodes int // subrequests sent so far

	unsent   *transfer        // vLLM: a transfer that no decode engine has received yet
	suspect  *backend.Backend // vLLM: the prefill engine whose transfer seems lost
	fallback *answer.Reader   // vLLM: the response to the plain request that followed
	running  *prefillRun      // SGLang: the concurrent prefill request
}

// Begin begins the attempt with a ticket, and reports whether that attempt is a pair of
// subrequests. If so, the caller calls NewPair. Otherwise the caller sends the request whole, and
// calls NoteWhole. A transfer that has expired meanwhile is not used.
func (s *Splitter) Begin(ticket *ticket.Ticket) (isPair bool) {
	s.ticket = ticket
	if !s.unsent.fits(ticket.Backend) {
		s.unsent = nil
	}
	return ticket.Prefill != nil || s.unsent != nil
}

// NewPair returns the attempt's pair of subrequests, by the protocol of the decode engine's kind of
// transfer. out is the request without its client's transfer fields.
func (s *Splitter) NewPair(kind fleet.Transfer, out attempt.Request) Pair {
	unsent := s.unsent
	s.unsent = nil
	s.protocol = backend.ProtocolOf(kind)
	if kind.Required && s.ticket.Prefill != nil {
		return &sglangPair{splitter: s, out: out}
	}
	return &vllmPair{splitter: s, out: out, transfer: unsent}
}

// NoteWhole records the outcome of a request that was sent whole, after its first output or its
// failure.
func (s *Splitter) NoteWhole(o *attempt.Outcome) {
	s.countDecode(o)
	if s.suspect != nil && o.Status()/100 == 2 && o.Err == nil {
		s.fallback = o.Answer // for confirmLoss
	}
}

// countDecode counts a request that was to generate the response, unless it reached no engine.
func (s *Splitter) countDecode(o *attempt.Outcome) {
	if o.Failure != upstream.ConnectFailure {
		s.decodes++
	}
}

// Exhausted reports whether the request has used its retry.
func (s *Splitter) Exhausted() bool { return s.decodes >= maxSends }

// hasPrefillLeft reports whether another prefill engine may get the request.
func (s *Splitter) hasPrefillLeft() bool { return s.prefills < min(maxSends, s.request.Attempts) }

// prefillGrace is how long a prefill request may continue after the client's response. SGLang's
// prefill request ends with the transfer, so only a very short response overtakes it.
const prefillGrace = time.Second

// Close reports a lost transfer, and waits for a prefill request that still runs. It may be called
// on nil.
func (s *Splitter) Close() {
	if s != nil && s.fallback != nil {
		s.confirmLoss()
	}
	if s != nil && s.running != nil {
		s.endPrefill(prefillGrace)
	}
}

// subrequest is the prefill request or the decode request of a disaggregated request. It refers to
// nothing that the request's goroutine changes, so any one goroutine may send it.
type subrequest struct {
	attempt.Request
	ticket  *ticket.Ticket
	backend *backend.Backend // nil if it was removed
	api     answer.API
	target  string
	origin  backend.Origin
	endSpan func(status int, failure string) // for a prefill request; nil without tracing
}

// newSubrequest prepares the subrequest of a ticket, and begins its span. id is its X-Request-Id,
// "" for none.
func (s *Splitter) newSubrequest(ticket *ticket.Ticket, out attempt.Request, id string) *subrequest {
	l := &subrequest{
		Request: attempt.Request{Header: maps.Clone(out.Header), Body: out.Body}, ticket: ticket, backend: s.service.pool.Of(ticket.Backend),
		api: s.request.API, target: s.request.Target, origin: s.request.Origin,
	}
	delete(l.Header, "X-Request-Id")
	if id != "" {
		l.Header["X-Request-Id"] = []string{id}
	}
	switch {
	case s.request.Span == nil:
	case ticket == s.ticket:
		s.request.Span.Attempt(ticket.Backend.ID, l.Header)
	default:
		l.endSpan = s.request.Span.Prefill(ticket.Backend.ID, l.Header)
	}
	return l
}

// post sends the subrequest once, and waits for the response's headers.
func (l *subrequest) post(ctx context.Context) (o attempt.Outcome) {
	if l.backend == nil {
		return attempt.RemovedBackend()
	}
	o.Response, o.Err = l.backend.PostOnce(ctx, l.target, l.Header, l.Body.Data)
	o.Classify(l.backend)
	l.Body = bodyfilter.Text{}
	return o
}

// reportFailure reports a failure to the backend's circuit breaker, unless the gateway ended the
// subrequest.
func (l *subrequest) reportFailure(ctx context.Context, o *attempt.Outcome) {
	if l.backend != nil && o.Failure != upstream.NoFailure && ctx.Err() == nil && !errors.Is(o.Err, upstream.ErrStaleConnection) {
		l.backend.ReportEnd(o.Failure, l.origin, o.FailureCause())
	}
}

// postDecode sends the decode request. vLLM's 500 may be the prefill engine's fault, so the plain
// request that follows it counts for the circuit breaker instead.
func (s *Splitter) postDecode(ctx context.Context, l *subrequest) attempt.Outcome {
	o := l.post(ctx)
	o.IsDecode = true
	o.EndSpan(s.request.Span)
	if _, transfer := l.ticket.Backend.Role(); transfer.Required || o.Status() != http.StatusInternalServerError {
		l.reportFailure(ctx, &o)
	}
	o.Reported = o.Failure != upstream.NoFailure
	s.countDecode(&o)
	return o
}

// prefillResult is how a prefill request ended. Its response is in memory.
type prefillResult struct {
	attempt.Outcome
	ok        bool
	text      []byte // the response's body
	errorText []byte // of an error event
	usage     answer.Usage
	duration  time.Duration
}

// maxPrefillResponse is by how many bytes the response to a prefill request may exceed its request,
// parts of which it may repeat.
const maxPrefillResponse = 8 << 20

// prefill sends a prefill request, reads its whole response, and releases its load.
func (l *subrequest) prefill(ctx context.Context) (r prefillResult) {
	defer l.ticket.Close()
	began, limit := time.Now(), int64(len(l.Body.Data))+maxPrefillResponse
	if r.Outcome = l.post(ctx); r.Response != nil {
		r.read(l.api.At(l.backend), limit)
	}
	r.duration = time.Since(began)
	if l.endSpan != nil {
		l.endSpan(r.Status(), r.FailureName())
	}
	if !r.ok {
		l.reportFailure(ctx, &r.Outcome)
		r.Reported = r.Failure != upstream.NoFailure
		return r
	}
	l.ticket.Begin()
	l.ticket.Observe(r.usage.Prompt, r.usage.Cached)
	l.backend.ReportEnd(upstream.NoFailure, l.origin, nil)
	return r
}

// read reads the response, up to limit bytes, and classifies it.
func (r *prefillResult) read(api answer.API, limit int64) {
	if upstream.IsIncompleteError(r.Response) {
		return // its status says enough
	}
	refusal := upstream.CopyError(r.Response)
	text, err := io.ReadAll(io.LimitReader(r.Response.Body, limit))
	r.Response.Body.Close()
	if err != nil {
		r.Outcome = attempt.Outcome{Source: r.Source, Err: err, Failure: upstream.BrokenConnection}
		return
	}
	r.text, r.Response.Body = text, io.NopCloser(bytes.NewReader(text))
	// Only a complete error response can show a missing path or model.
	if refusal != nil && !upstream.IsIncompleteError(refusal) {
		r.Response = refusal
	}
	a := answer.NewScanner(r.Response, api)
	a.Feed(text)
	a.End()
	r.usage, _ = a.Usage()
	r.Cause = cmp.Or(r.Cause, a.Cause)
	r.errorText = a.ErrorText
	if a.Defect != answer.NoDefect {
		r.Reject(&a)
	}
	r.ok = a.Success && !a.Failed && r.Err == nil
}

// notePrefill passes a finished prefill request to the KV index, metrics and the request's record.
func (s *Splitter) notePrefill(l *subrequest, r *prefillResult) {
	if !r.ok {
		return
	}
	s.request.Record.Prefill = r.duration
	s.service.prefillTime.Observe(r.duration.Seconds())
	if r.usage.Prompt > 0 {
		s.request.Query.Observe(l.ticket, r.usage.Prompt, r.usage.Cached)
	}
}

// confirmLoss blames the suspect if the plain request has succeeded. Otherwise the fault may be the
// request's, and one client could have a prefill engine paused for all.
func (s *Splitter) confirmLoss() {
	if s.fallback.Began() {
		s.suspect.ReportTransfer(false)
	}
	s.fallback = nil
}

// splitResult is how an attempt with two engines ended. It is a metric label.
type splitResult string

const (
	splitOK            splitResult = "ok"             // the decode engine began its response
	splitRejected      splitResult = "rejected"       // an engine rejected or can't disaggregate it
	splitPrefillFailed splitResult = "prefill_failed" // the prefill engine rejected or failed
	splitNoParams      splitResult = "no_params"      // it gave no usable transfer parameters
	splitLate          splitResult = "late"           // the lease was about to end
	splitDecodeFailed  splitResult = "decode_failed"  // the decode engine or the transfer failed
	splitCancelled     splitResult = "cancelled"      // the client left
)

// Service holds what all disaggregated requests share: the pool, their metrics, and a rate limit on
// their warnings.
type Service struct {
	pool        *backend.Pool
	log         *slog.Logger
	results     *prometheus.CounterVec
	prefillTime prometheus.Histogram
	warnings    ratelog.Limiter
}

// NewService registers the metrics with reg, which may be nil.
func NewService(pool *backend.Pool, log *slog.Logger, reg prometheus.Registerer) *Service {
	f := collect.With(reg)
	return &Service{
		pool: pool, log: log,
		warnings: ratelog.Limiter{Every: time.Minute},
		results: f.CounterVec("kvca_splits_total",
			"Attempts with a prefill and a decode engine, by protocol and result: ok, rejected, prefill_failed, no_params, late, decode_failed, cancelled.", "protocol", "result"),
		prefillTime: f.Histogram("kvca_prefill_leg_seconds", "Time from sending a successful prefill request to the end of its response.", observe.SecondsBuckets()),
	}
}

// count records the result of an attempt. Clients notice few failures, so their cause is logged.
func (s *Splitter) count(result splitResult, cause error) {
	if cause != nil && s.client.Err() != nil {
		result, cause = splitCancelled, nil
	}
	s.request.Record.Split = string(result)
	s.service.results.WithLabelValues(s.protocol, string(result)).Inc()
	if cause != nil && s.service.warnings.Allow("failure", time.Now()) {
		s.service.log.Warn("a disaggregated request failed at its pair of engines", "result", result, "error", cause,
			"prefill", s.ticket.Decision.Prefill, "decode", s.ticket.Backend.ID, "request_id", s.request.ID)
	}
}

// checkSideChannel warns if a prefill engine advertises a host that the decode engine would resolve
// to itself.
func (s *Splitter) checkSideChannel(host string, prefill *backend.Backend) {
	if address, _ := netip.ParseAddr(host); host != "localhost" && !address.IsLoopback() {
		return
	}
	if decode := s.service.pool.Of(s.ticket.Backend); decode != nil && decode.Host() != prefill.Host() && s.service.warnings.Allow("loopback", time.Now()) {
		s.service.log.Warn("a prefill engine offers its KV cache on loopback only: set its VLLM_NIXL_SIDE_CHANNEL_HOST", "backend", prefill.ID())
	}
}

// Pair is one attempt with two engines. Call its methods in the order below, on the request's
// goroutine. Between them the caller looks for an abort and reads the response, as it does for a
// request that is not disaggregated.
type Pair interface {
	// Prefill sends a prefill request that must end before the decode request, and waits for its
	// end.
	Prefill(ctx context.Context)
	// Decode sends the decode request, and waits for the response's headers. If sent is false, the
	// pair failed earlier: o has that failure, and only Close follows.
	Decode(ctx context.Context, o *attempt.Outcome) (failure attempt.Recovery, sent bool)
	// PrepareAnswer prepares the response for the client, and reports whether the caller should
	// read it up to its first output.
	PrepareAnswer(o *attempt.Outcome) bool
	// Finish decides the pair's result. It may replace o with the prefill engine's failure.
	Finish(o *attempt.Outcome) attempt.Recovery
	// Close ends the pair's timers and goroutines, except a prefill request that Splitter.Close
	// waits for.
	Close()
}

// Request describes a disaggregated request.
type Request struct {
	// Path is the endpoint's path, and Target is that path with the query.
	ID, Path, Target string
	API              answer.API
	Stream           bool
	Origin           backend.Origin
	// Lease is vLLM's kv_lease_duration, and Attempts the most attempts that a request may make.
	Lease    time.Duration
	Attempts int

	// NamedID returns the X-Request-Id that gives the engine the id that the client chose for the
	// request, if any.
	NamedID func() (id string, isNamed bool)

	// Routing is the request as the router gets it.
	Routing *query.Request

	// The splitter reports to these. Query and Span may be nil.
	Record *observe.Record
	Query  *kvlookup.Query
	Span   observe.Span
}

// New returns the splitter of one request. client ends when the request's client leaves. Call the
// splitter's Close.
func (s *Service) New(client context.Context, r Request) *Splitter {
	return &Splitter{service: s, client: client, request: r}
}
