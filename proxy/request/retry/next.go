package retry

import (
	"net/http"
	"slices"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/backend/dialect"
	"kvca/proxy/backend/upstream"
	"kvca/proxy/request/answer"
	"kvca/proxy/request/attempt"
	"kvca/proxy/request/intake"
	"kvca/proxy/request/prompt"
	"kvca/router/fleet"
	"kvca/router/ticket"
)

// Step is what follows an attempt.
type Step uint8

// The steps.
const (
	// Deliver gives the client the attempt's outcome: a response, or the end of a request that was
	// aborted.
	Deliver Step = iota
	// GiveUp gives the client a failure, since no further attempt follows.
	GiveUp
	// SameModel routes the prompt again.
	SameModel
	// OtherModel reads the call again for a fallback model.
	OtherModel
)

// Result is an attempt up to its first output, or its failure.
type Result struct {
	Prompt  *prompt.Prompt
	Ticket  *ticket.Ticket
	Outcome *attempt.Outcome
	// End is attempt.Open for a response in progress, and for a failed pair of subrequests with a
	// recovery.
	End      attempt.End
	Recovery attempt.Recovery
	SentAt   time.Time
	// HadRank and HadID say whether the gateway has added a data-parallel rank and a request id.
	HadRank, HadID bool
	// AskedUsage says that the gateway has changed the body's stream_options.
	AskedUsage bool
	// AddedFields are the gateway's fields that this attempt's body had.
	AddedFields intake.AddedFields
}

// Next decides what follows an attempt, and adds a failed attempt to the history. It may wait for
// some seconds, to see whether an engine is stopping or a new one passes its first health check.
func (h *History) Next(r Result) Step {
	isUnderWay := r.End == attempt.Open && r.Recovery.Step == attempt.NoRecovery
	if isUnderWay || r.End == attempt.Aborted || r.Prompt.Call.Client.Request.Context().Err() != nil {
		return Deliver
	}
	d := h.addFailure(r)
	d.failure.wasLate = r.Outcome.FailedLate()
	if d.staysWithLoadedModel() {
		d.failure.verdict = backendRefused
		d.keepRefusal()
		return SameModel
	}
	d.noteFailedBackend()
	isFieldRejected := d.rejectsAddedField()
	if d.call.OutOfReach != nil { // only the data plane has the body, so only it can retry
		d.countVictim()
		d.withholdMisleadingRefusal()
		if isFieldRejected {
			d.failure.err = errFieldRejected
		}
		return GiveUp
	}
	if d.recoverPair() {
		return SameModel
	}
	// This needs no budget: it happens once, before any work.
	if r.AskedUsage && !r.Outcome.Spent && r.Outcome.RefusesStreamOptions(r.Prompt.Parsed.Model) {
		d.failure.verdict = usageRefused
		return SameModel
	}
	// This needs no budget either.
	if r.Prompt.Parsed.Flex && h.MaySendFlex() && !r.Outcome.Spent && r.Outcome.RefusesServiceTier() {
		d.failure.verdict = flexRefused
		return SameModel
	}
	if isFieldRejected { // no budget either: once per backend and field
		return SameModel
	}
	next := d.decide()
	if next == GiveUp {
		next = d.decideAfterModel()
	}
	if next != GiveUp {
		d.keepRefusal()
	}
	return next
}

// decision holds the state for deciding on one failed attempt.
type decision struct {
	Result
	call    *intake.Call
	past    *History
	failure *failedAttempt // the attempt's entry in past
	fleet   Candidates
}

func (h *History) addFailure(r Result) *decision {
	h.failures = append(h.failures, failedAttempt{
		prompt: r.Prompt, source: r.Outcome.Source, hadRank: r.HadRank, wasSplit: r.Ticket.Prefill != nil, endsSplitting: r.Recovery.EndsSplitting,
	})
	d := &decision{Result: r, call: r.Prompt.Call, past: h, failure: &h.failures[len(h.failures)-1]}
	d.failure.err = r.Outcome.Err
	d.fleet.Open(r.Prompt, h)
	return d
}

// staysWithLoadedModel reports whether the first failure is retried at the same backend, and spends
// that retry. llama-swap returns a stray 502 now and then, and a retry elsewhere would evict that
// host's model.
func (d *decision) staysWithLoadedModel() bool {
	o, failed := d.Outcome, d.Ticket.Backend
	isStray := o.Status() == http.StatusBadGateway && o.Cause == dialect.UnknownCause && !o.FailedLate()
	if !isStray || !failed.LoadsOnDemand() || d.call.OutOfReach != nil || d.past.countedAttempts() > 0 {
		return false
	}
	if d.call.Config.Attempts <= 2 { // the last attempt is kept for another host
		return false
	}
	d.fleet.ReadFleet()
	isLoadedElsewhere := slices.ContainsFunc(d.fleet.Backends, func(b *fleet.Backend) bool {
		return b != failed && d.fleet.isEligible(b) && b.HasLoaded(d.Prompt.Request.Model)
	})
	return !isLoadedElsewhere && d.spendRetry(true)
}

// decide has the rules for a failure at one engine. Package attempt lists them by the engine's
// behaviour.
func (d *decision) decide() Step {
	o := d.Outcome
	suspected := d.findSuspect()
	d.countVictim()
	switch {
	// An engine may have used the client's own transfer parameters, which work only once.
	case o.Spent:
		return GiveUp
	case suspected == suspectAdditions:
		return d.sendBare()
	case d.past.trail.AtLimit(), !o.Retryable() && o.Cause != dialect.TooLong && suspected != suspectEngine:
		return GiveUp
	}
	d.call.Env.Pool.AwaitReplacement(d.call.Client.Request.Context(), d.Prompt.Request.Model)
	if o.Cause == dialect.TooLong {
		return d.moveToLongerContext()
	}
	return d.moveOn(suspected)
}

// decideAfterModel decides what follows a failure after which the prompt's model gets no further
// attempt.
func (d *decision) decideAfterModel() Step {
	d.withholdMisleadingRefusal()
	if !d.leavesModel() {
		return GiveUp
	}
	d.failure.endsModel = true
	return OtherModel
}

// withholdMisleadingRefusal keeps a rejection for length from the client if another engine of the
// model may take the prompt later.
func (d *decision) withholdMisleadingRefusal() {
	if d.lacksLongerContext() {
		d.failure.err = prompt.ErrLongerContextAway
	}
}

// lacksLongerContext reports whether an engine has rejected the prompt for its length, while one
// that may take it is out of service or has failed the request.
func (d *decision) lacksLongerContext() bool {
	o := d.Outcome
	if o.Cause != dialect.TooLong || o.Source == nil || o.Spent {
		return false
	}
	length := d.Prompt.ContextLength(o.Source.Facts())
	d.fleet.ReadFleet()
	return length > 0 && slices.ContainsFunc(d.fleet.Backends, func(b *fleet.Backend) bool {
		other := d.Prompt.ContextAt(b)
		mayTake := other.Tokens > length && !d.Prompt.ClearlyExceeds(other.Tokens) && !d.Prompt.IsLikelyCut(other)
		return mayTake && (!prompt.IsAvailable(b) || slices.Contains(d.fleet.Request.Tried, b))
	})
}

// leavesModel reports whether a rejection that is final for one model lets the request go on to
// another. That holds for any rejection by a fallback model, since the fault may be that model's
// alone, such as a short context or no support for images. A rejection of the request costs the
// engine nothing, and so needs no budget.
func (d *decision) leavesModel() bool {
	o := d.Outcome
	isModelsFault := d.Prompt.FallbackFor() != "" || d.failure.err == prompt.ErrLongerContextAway
	if !isModelsFault || o.End() != attempt.Refused || o.Retryable() || o.Spent || d.past.trail.AtLimit() {
		return false
	}
	return d.fleet.hasOtherModel() && (o.EngineFailure() == upstream.NoFailure || d.spendRetry(true))
}

// sendBare makes further attempts omit the gateway's rank and id. That needs no budget: the engine
// has done no work, and a request is resent like this only once.
func (d *decision) sendBare() Step {
	d.failure.verdict = additionsRefused
	if d.Outcome.Cause == dialect.NoSuchRank {
		d.failure.verdict = rankMissing
	}
	return SameModel
}

// maxLengthRefusals is the number of rejections for length after which a prompt moves only to a
// context that is known to be longer. It bounds the attempts of a prompt that fits nowhere.
const maxLengthRefusals = 8

// moveToLongerContext leaves only the backends whose context may be longer than the context of the
// rejecting one, if there are any. That needs no budget: the rejection cost no prefill, and the
// moves are bounded.
func (d *decision) moveToLongerContext() Step {
	refusing := d.Outcome.Source.Facts()
	length := d.Prompt.LimitAt(refusing)
	mayGuess := len(d.past.TooShortFor(d.Prompt))+1 < maxLengthRefusals
	d.fleet.ReadFleet()
	short := slices.DeleteFunc(slices.Clone(d.fleet.Backends), func(b *fleet.Backend) bool {
		switch other := d.Prompt.ContextAt(b); {
		case b == refusing:
			return false
		case other.Tokens == 0:
			return mayGuess && !other.Cuts // a rejection is better than truncation
		case length == 0:
			return mayGuess && !d.Prompt.ClearlyExceeds(other.Tokens) && !d.Prompt.MayBeCut(other)
		default:
			return other.Tokens > length && !d.Prompt.IsLikelyCut(other)
		}
	})
	short = d.fleet.replaceable(short...)
	if !slices.Contains(short, refusing) {
		return GiveUp
	}
	d.failure.tried = []*fleet.Backend{refusing}
	d.failure.tooShort = short
	return SameModel
}

// moveOn is a retry that counts toward the request's attempts and the retry budget.
func (d *decision) moveOn(suspected suspect) Step {
	d.markTried(suspected)
	d.fleet.ReadFleet()
	attempts, best := d.past.countedAttempts(), d.fleet.Request.BestEligibility(d.fleet.Backends)
	next := d.chooseMove(best, attempts < d.call.Config.Attempts && !d.Recovery.Exhausted)
	if suspected == suspectEngine && (next != SameModel || best != fleet.Eligible) {
		// Only an engine that serves the same model can show what caused the rejection.
		return GiveUp
	}
	if next == GiveUp || !d.spendRetry(attempts == 1 || next == OtherModel) {
		return GiveUp
	}
	d.failure.movedOn = suspected == suspectEngine
	d.failure.endsModel = next == OtherModel
	return next
}

// markTried keeps the failed backend out of the request's retries.
func (d *decision) markTried(suspected suspect) {
	o, failed := d.Outcome, d.Ticket.Backend
	if suspected == suspectEngine {
		failed = o.Source.Facts() // this may be the prefill engine
	}
	d.failure.tried = []*fleet.Backend{failed}
	// Trying each host that is known to fail too would evict all their models.
	if o.Cause == dialect.LoadFailed {
		d.failure.tried = append(d.failure.tried, d.call.Env.Pool.Avoided(backend.Scope{Model: d.Prompt.Request.Model})...)
	}
	d.failure.verdict = backendLost
	if o.Err == nil && !o.EngineLost() || o.Defect != answer.NoDefect {
		d.failure.verdict = backendRefused
	}
}

// chooseMove prefers an eligible backend, then another model, then a last resort. best is the best
// eligibility that is left.
func (d *decision) chooseMove(best fleet.Eligibility, attemptsLeft bool) Step {
	switch {
	case attemptsLeft && best == fleet.Eligible:
		return SameModel
	case d.fleet.hasOtherModel():
		return OtherModel
	case attemptsLeft && best != fleet.Ineligible:
		return SameModel
	}
	return GiveUp
}

// spendRetry takes a retry from the budget, and reports whether there was one. first marks the
// request's first move, and a move to a fallback model. Such a move away from a lost or stopping
// engine is never denied: an engine may die with any number of requests in flight, and none of
// their clients should notice.
//
// The headroom is the part of the budget that a retry must leave free. A tenant leaves some to more
// important ones, and a rejection that may be the client's fault leaves half.
func (d *decision) spendRetry(first bool) bool {
	o, budget, headroom := d.Outcome, &d.past.service.budget, d.call.Headroom()
	failed := o.EngineFailure() != upstream.NoFailure
	if !failed && !o.Retryable() {
		headroom = max(headroom, clientErrorHeadroom)
	}
	allowed := budget.allow(time.Now(), headroom, first && (o.EngineLost() || o.ProxyLostEngine()))
	if !allowed && first && failed && !o.Retryable() && o.Source != nil && o.Source.StopCheck.IsStopping(d.call.Client.Request.Context(), d.SentAt) {
		allowed = budget.allow(time.Now(), headroom, true)
	}
	if !allowed {
		d.call.Env.Metrics.RetriesDenied.Inc()
	}
	return allowed
}

// keepRefusal copies the attempt's error response. It skips the rejection of a rank, since the
// client specified none. It also skips a rejection for length: the request goes on only to a longer
// context, whose failure says more.
func (d *decision) keepRefusal() {
	o := d.Outcome
	if o.Response == nil || o.Cause == dialect.NoSuchRank || o.Cause == dialect.TooLong {
		return
	}
	if copied := upstream.CopyError(o.Response); copied != nil {
		d.failure.refusal = &EarlierRefusal{Response: copied, Cause: o.Cause, Prompt: d.Prompt}
	}
}

// recoverPair follows the recovery that a failed pair of subrequests asks for, and reports whether
// the request is routed again. Otherwise the rules for a failure at one engine decide.
func (d *decision) recoverPair() bool {
	o, recovery := d.Outcome, &d.Recovery
	if recovery.Step == attempt.NoRecovery {
		return false
	}
	if recovery.Step == attempt.OtherPair && !d.spendRetries(2) {
		recovery.Exhausted = true
		return false
	}
	for _, b := range recovery.Failed {
		d.fleet.ReadFleet()
		d.failure.tried = append(d.failure.tried, d.fleet.replaceable(b)...)
	}
	if recovery.Step == attempt.OtherPrefill {
		d.failure.endsSplitting = len(d.failure.tried) == 0 || !d.spendRetries(1)
	}
	if o.Unfit { // the client gets that rejection if no other pair is left
		d.keepRefusal()
	}
	// Only SGLang asks for another pair. A 500 from vLLM may be no more than a lost transfer.
	if o.BrokeUnderRequest() || recovery.Step == attempt.OtherPair && o.HasInternalError() {
		d.addVictim()
	}
	return true
}

// spendRetries takes a retry from the budget for each subrequest, and reports whether there were
// enough. A request has one further pair at most, so this is its first move.
func (d *decision) spendRetries(subrequests int) bool {
	for range subrequests {
		if !d.spendRetry(true) {
			return false
		}
	}
	return true
}
