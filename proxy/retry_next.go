package proxy

import (
	"slices"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/internal/attempt"
	"kvca/proxy/internal/crash"
	"kvca/router"
)

// step is what follows an attempt.
type step uint8

// The steps.
const (
	// deliver gives the client the attempt's outcome: an answer, or the end of a request that was aborted.
	deliver step = iota
	// giveUp gives the client a failure, since no further attempt follows.
	giveUp
	// sameModel routes the prompt again.
	sameModel
	// otherModel reads the call again for a fallback model.
	otherModel
)

// attemptResult is an attempt as far as its first output, or its failure.
type attemptResult struct {
	prompt  *modelPrompt
	ticket  *router.Ticket
	outcome *attempt.Outcome
	// end is attempt.Open for an answer under way, and for a failed pair of legs with a recovery.
	end      attempt.End
	recovery attempt.Recovery
	sentAt   time.Time
	// hadRank and hadID say whether the gateway has added a data-parallel rank and a request id.
	hadRank, hadID bool
}

// next decides what follows an attempt, and adds a failed attempt to the history. It may wait for some seconds, to see
// whether an engine is stopping or a new one passes its first health check.
func (h *history) next(r attemptResult) step {
	isUnderWay := r.end == attempt.Open && r.recovery.Step == attempt.NoRecovery
	if isUnderWay || r.end == attempt.Aborted || r.prompt.call.client.r.Context().Err() != nil {
		return deliver
	}
	d := h.addFailure(r)
	if d.call.outOfReach != nil { // a data plane has the body, so only the data plane can retry
		d.countVictim()
		return giveUp
	}
	if d.recoverPair() {
		return sameModel
	}
	next := d.decide()
	if next != giveUp {
		d.keepRefusal()
	}
	return next
}

// decision is the work on one failed attempt.
type decision struct {
	attemptResult
	call    *call
	past    *history
	failure *failedAttempt // the attempt's entry in past
	fleet   candidates
}

func (h *history) addFailure(r attemptResult) *decision {
	h.failures = append(h.failures, failedAttempt{
		prompt: r.prompt, source: r.outcome.Source, hadRank: r.hadRank, wasSplit: r.ticket.Prefill != nil, endsSplitting: r.recovery.EndsSplitting,
	})
	d := &decision{attemptResult: r, call: r.prompt.call, past: h, failure: &h.failures[len(h.failures)-1]}
	d.fleet.open(r.prompt, h)
	return d
}

// decide has the rules for a failure at one engine. Package attempt lists them by the engine's behaviour.
func (d *decision) decide() step {
	o := d.outcome
	suspected := d.findSuspect()
	d.countVictim()
	switch {
	case o.Spent:
		return giveUp
	case suspected == suspectAdditions:
		return d.sendBare()
	case d.past.mayCrashEngines(), !o.Retryable() && o.Cause != backend.TooLong && suspected != suspectEngine:
		return giveUp
	}
	d.call.env.Pool.AwaitReplacement(d.call.client.r.Context(), d.prompt.request.Model)
	if o.Cause == backend.TooLong {
		return d.moveToLongerContext()
	}
	return d.moveOn(suspected)
}

// countVictim counts an engine that the request may have crashed. A WebSocket's handshake is no work for an engine.
func (d *decision) countVictim() {
	o := d.outcome
	if o.Source != nil && (o.Failure == backend.BrokenConnection && !d.call.client.endpoint.socket || o.HasInternalError()) {
		d.addVictim()
	}
}

func (d *decision) addVictim() {
	request := crash.Request{ID: d.call.client.id, Tenant: d.call.caller.name(), Origin: d.prompt.origin(), Header: d.call.client.r.Header}
	d.past.victims = d.past.service.crashes.AddVictim(d.past.victims, &request, d.outcome.Source)
}

// sendBare has further attempts go without the gateway's rank and id. That needs no budget: the engine has done no work, and a
// request is sent bare once.
func (d *decision) sendBare() step {
	d.failure.verdict = additionsRefused
	if d.outcome.Cause == backend.NoSuchRank {
		d.failure.verdict = rankMissing
	}
	return sameModel
}

// moveToLongerContext leaves only the backends whose context is longer than that of the refusing one, if there are any. That
// needs no budget: the refusal cost no prefill, and each move is to a longer context.
func (d *decision) moveToLongerContext() step {
	refusing := d.outcome.Source.Facts()
	length := d.prompt.contextLength(refusing)
	if length == 0 {
		return giveUp
	}
	d.fleet.readFleet()
	short := slices.DeleteFunc(slices.Clone(d.fleet.backends), func(b *router.Backend) bool { return d.prompt.contextLength(b) > length })
	short = d.fleet.replaceable(short...)
	if !slices.Contains(short, refusing) {
		return giveUp
	}
	d.failure.tried = []*router.Backend{refusing}
	d.failure.tooShort = short
	return sameModel
}

// moveOn is a retry that counts toward the request's attempts and the retry budget.
func (d *decision) moveOn(suspected suspect) step {
	d.markTried(suspected)
	d.fleet.readFleet()
	attempts, best := d.past.countedAttempts(), d.fleet.request.BestEligibility(d.fleet.backends)
	next := d.chooseMove(best, attempts < d.call.cfg.Attempts && !d.recovery.Exhausted)
	if suspected == suspectEngine && (next != sameModel || best != router.Eligible) {
		return giveUp // only an engine that serves the same model can show whose fault the refusal was
	}
	if next == giveUp || !d.spendRetry(attempts == 1 || next == otherModel) {
		return giveUp
	}
	d.failure.movedOn = suspected == suspectEngine
	d.failure.endsModel = next == otherModel
	return next
}

// markTried keeps the failed backend out of the request's retries.
func (d *decision) markTried(suspected suspect) {
	o, failed := d.outcome, d.ticket.Backend
	if suspected == suspectEngine {
		failed = o.Source.Facts() // which may be the prefill engine
	}
	d.failure.tried = []*router.Backend{failed}
	d.failure.verdict = backendLost
	if o.Err == nil && !o.EngineLost() {
		d.failure.verdict = backendRefused
	}
}

// chooseMove prefers an eligible backend, then another model, then a last resort. best is the best eligibility that is left.
func (d *decision) chooseMove(best router.Eligibility, attemptsLeft bool) step {
	switch {
	case attemptsLeft && best == router.Eligible:
		return sameModel
	case d.fleet.hasOtherModel():
		return otherModel
	case attemptsLeft && best != router.Ineligible:
		return sameModel
	}
	return giveUp
}

// spendRetry takes a retry from the budget, and reports whether there was one. first marks the request's first move, and a move
// to a fallback model. Such a move away from a lost or stopping engine is never denied: an engine may die with any number of requests
// in flight, and none of their clients should notice. A refusal that may be the client's fault gets only a part of the budget.
func (d *decision) spendRetry(first bool) bool {
	o, budget, headroom := d.outcome, &d.past.service.budget, d.call.headroom()
	failed := o.EngineFailure() != backend.NoFailure
	if !failed && !o.Retryable() {
		headroom = max(headroom, clientErrorHeadroom)
	}
	allowed := budget.allow(time.Now(), headroom, first && o.EngineLost())
	if !allowed && first && failed && !o.Retryable() && o.Source != nil && o.Source.IsStopping(d.call.client.r.Context(), d.sentAt) {
		allowed = budget.allow(time.Now(), headroom, true)
	}
	if !allowed {
		d.call.env.metrics.retriesDenied.Inc()
	}
	return allowed
}

// keepRefusal copies the attempt's error response. The refusal of a rank is left out, since the client has named none.
func (d *decision) keepRefusal() {
	o := d.outcome
	if o.Response == nil || o.Cause == backend.NoSuchRank {
		return
	}
	if copied := backend.CopyError(o.Response); copied != nil {
		d.failure.refusal = &earlierRefusal{response: copied, cause: o.Cause, prompt: d.prompt}
	}
}
