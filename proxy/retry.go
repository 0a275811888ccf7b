package proxy

import (
	"cmp"
	"context"
	"net/http"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/internal/attempt"
	"kvca/proxy/internal/crash"
	"kvca/proxy/internal/split"
	"kvca/router"
)

// step is what follows an attempt.
type step uint8

const (
	noRetry      step = iota // give the client the attempt's outcome
	retryBackend             // try another backend of the model
	retryModel               // try a fallback model
)

// retryState is what a request keeps from one attempt to the next. None of it refers to a
// connection or to the request's body.
type retryState struct {
	attempts   int // that count toward Config.Attempts
	victims    crash.Victims
	refusal    *http.Response  // a copy of the latest error response, for the client if nothing better comes
	refusedBy  servingModel    // of refusal
	refusedFor backend.Cause   // of refusal
	split      *split.Splitter // nil until the request is split
}

// retryLoop tries one backend after another, and answers the client.
func (x *exchange) retryLoop(ctx context.Context) error {
	var s retryState
	defer s.endSplit()
	noRoute := x.takeTurn(ctx)
	if noRoute != nil && noRoute != router.ErrNoBackend {
		return noRoute
	}
	for noRoute == nil {
		again, err := x.tryBackend(ctx, &s)
		if !again {
			return err
		}
		noRoute = x.routeRetry(ctx, &s)
	}
	if noRoute == errClientGone {
		return noRoute
	}
	last := attempt.Outcome{Err: noRoute}
	defer last.Close()
	return x.finishRetries(&last, &s)
}

// routeRetry reserves a backend for a retry. The slot of the attempt before may have gone with its
// backend, so the request passes the queue again. It may leave that for a fallback model.
func (x *exchange) routeRetry(ctx context.Context, s *retryState) error {
	model := x.routing.parsed.Model
	x.releaseTicket()
	err := x.takeTurn(ctx)
	if x.routing.parsed.Model != model {
		s.endSplit()
	}
	return err
}

// endSplit closes the splitter, which is of one model.
func (s *retryState) endSplit() {
	s.split.Close()
	s.split = nil
}

// finishRetries gives the client the outcome of the last attempt. If that has no response, or only
// shows that its backend is unfit, an earlier backend's refusal says more.
func (x *exchange) finishRetries(o *attempt.Outcome, s *retryState) error {
	if o.Err == errAborted {
		x.end = attempt.Aborted
	}
	if s.refusal != nil && x.end != attempt.Aborted && (o.Response == nil || o.Unfit) {
		o.Close()
		o.Response = s.refusal
		o.Cause = s.refusedFor
		x.end = attempt.Refused
		x.routing.reportModel(s.refusedBy)
	}
	if s.victims.AtLimit() && x.end != attempt.Aborted {
		o.ForbidRetry()
	}
	return x.respond(o)
}

// addVictim counts an engine that has failed under the request.
func (x *admission) addVictim(victims crash.Victims, b *backend.Backend) crash.Victims {
	return x.p.crashes.AddVictim(victims, &crash.Request{ID: x.client.id, Tenant: x.caller.name(), Origin: x.routing.origin(), Header: x.client.r.Header}, b)
}

// tryBackend makes one attempt, and answers the client unless the request is to be routed again. The
// attempt's connection and its use of the body end with this call.
func (x *exchange) tryBackend(ctx context.Context, s *retryState) (again bool, err error) {
	x.end = attempt.Open
	o, again := x.send(x.withWork(ctx), s)
	defer o.Close()
	switch {
	case ctx.Err() != nil:
		o.Err = ctx.Err()
	case again:
		return true, nil
	case o.Status()/100 == 2:
		x.awaitOutput(&o) // which may make it retryable
	}
	if !o.Began() {
		x.noteEnd(&o)
		x.noteCause(&o)
	}
	if x.end == attempt.Open || x.end == attempt.Aborted || ctx.Err() != nil {
		return false, x.respond(&o)
	}
	model := x.routing.servingModel()
	if !x.prepareRetry(&o, s) {
		x.routing.reportModel(model) // a switch to a fallback may have failed halfway
		return false, x.finishRetries(&o, s)
	}
	if o.Response == nil {
		return true, nil
	}
	if refusal := backend.CopyError(o.Response); refusal != nil && o.Cause != backend.NoSuchRank {
		s.refusal = refusal
		s.refusedBy = model
		s.refusedFor = o.Cause
	}
	return true, nil
}

// send sends the request as its ticket says: whole, or as two legs. again is that of split.Splitter.Send.
func (x *exchange) send(ctx context.Context, s *retryState) (o attempt.Outcome, again bool) {
	if s.split == nil && x.ticket.Prefill == nil {
		return x.attempt(ctx), false
	}
	if s.split == nil {
		s.split = x.newSplitter()
	}
	o, again = s.split.Send(ctx)
	_, transfer := x.ticket.Backend.Role() // vLLM's 500 may be no more than a lost transfer
	if again && (o.BrokeUnderRequest() || transfer.Required && o.HasInternalError()) {
		s.victims = x.addVictim(s.victims, o.Source)
	}
	return o, again
}

// prepareRetry reports whether the request goes on to another backend, and prepares that decision.
func (x *exchange) prepareRetry(o *attempt.Outcome, s *retryState) bool {
	r := &x.routing
	suspected := x.findSuspect(o)
	brokeConnection := o.Failure == backend.BrokenConnection && !x.client.endpoint.socket // a handshake is no work
	if brokeConnection || o.HasInternalError() {
		s.victims = x.addVictim(s.victims, o.Source)
	}
	if suspected == suspectAdditions && !o.Spent { // needs no budget: the engine has done no work, and it happens once
		x.sendBare(o)
		return true
	}
	if o.Spent || s.victims.AtLimit() || !o.Retryable() && o.Cause != backend.TooLong && suspected != suspectEngine {
		return false
	}
	x.p.pool.AwaitReplacement(x.client.r.Context(), r.request.Model)
	r.readFleet()
	if o.Cause == backend.TooLong { // needs no budget: it cost no prefill, and each move is to a longer context
		return r.requireLongerContext(o.Source.Facts())
	}
	return x.prepareMove(o, s, suspected)
}

// prepareMove is the part of prepareRetry that counts toward the request's attempts and the retry budget.
func (x *exchange) prepareMove(o *attempt.Outcome, s *retryState, suspected suspect) bool {
	r := &x.routing
	s.attempts++
	tried := x.ticket.Backend
	if suspected == suspectEngine {
		tried = o.Source.Facts() // which may be the prefill engine
	}
	r.markTried(tried, o)
	r.readFleet() // a group without a share may be all that is left
	next := r.decideRetry(s.attempts < x.cfg.Attempts && !s.split.Exhausted())
	if suspected == suspectEngine && (next != retryBackend || r.request.BestEligibility(r.backends) != router.Eligible) {
		return false // only an engine that serves the same model can show whose fault it was
	}
	if next == noRetry || !x.spendRetry(o, next, s.attempts) {
		return false
	}
	x.refusals.moved = x.refusals.moved || suspected == suspectEngine
	if next == retryBackend {
		return true
	}
	s.endSplit()
	failed := r.parsed.Model
	r.models.failed = append(r.models.failed, failed)
	return x.switchModel() == nil && r.parsed.Model != failed // else the client gets its own model's failure
}

// markTried keeps b out of the request's retries, and narrows its last resorts. An engine's refusal
// is better than any last resort, and an error at once is better than an engine that holds requests.
func (r *routing) markTried(b *router.Backend, o *attempt.Outcome) {
	q := &r.request
	q.Tried = append(q.Tried, b)
	r.isRetry = true
	if o.Err == nil && !o.EngineLost() {
		q.Rejects = router.LastResortFailing
		return
	}
	r.lost = append(r.lost, b)
	q.Rejects = cmp.Or(q.Rejects, router.LastResortHolding)
}

// decideRetry chooses the step after a retryable failure: an eligible backend, or else another model,
// or else a last resort. It changes nothing.
func (r *routing) decideRetry(attemptsLeft bool) step {
	best := r.request.BestEligibility(r.backends)
	switch {
	case attemptsLeft && best == router.Eligible:
		return retryBackend
	case r.hasOtherModel():
		return retryModel
	case attemptsLeft && best != router.Ineligible:
		return retryBackend
	}
	return noRetry
}

// spendRetry takes a retry from the budget, and reports whether there was one. The first move away
// from a lost or stopping engine is never denied, nor is a fallback model after one: an engine may die with any
// number of requests in flight, and none of their clients should notice. What may be a client's error gets only a part of the budget.
func (x *admission) spendRetry(o *attempt.Outcome, next step, attempts int) bool {
	first, headroom := attempts == 1 || next == retryModel, x.headroom()
	failed := o.EngineFailure() != backend.NoFailure
	if !failed && !o.Retryable() {
		headroom = max(headroom, clientErrorHeadroom)
	}
	allowed := x.p.retries.allow(time.Now(), headroom, first && o.EngineLost())
	if !allowed && first && failed && !o.Retryable() && o.Source != nil && o.Source.IsStopping(x.client.r.Context(), x.sentAt) {
		allowed = x.p.retries.allow(time.Now(), headroom, true)
	}
	if !allowed {
		x.p.metrics.retriesDenied.Inc()
	}
	return allowed
}
