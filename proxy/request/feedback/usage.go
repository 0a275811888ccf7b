package feedback

import (
	"cmp"
	"time"

	"kvca/proxy/request/answer"
	"kvca/proxy/request/attempt"
	"kvca/proxy/request/prompt"
	"kvca/proxy/status/backendstats"
	"kvca/proxy/status/observe"
	"kvca/proxy/status/tokentime"
	"kvca/proxy/tenant"
	"kvca/router/query"
	"kvca/state/cbr"
)

// NoteChunk counts a stream's tokens, for pacing and for its time per token.
func (f *Reporter) NoteChunk(a *answer.Scanner) {
	if !a.Events || !a.HadOutput() || f.Prompt.Request.Work == query.WorkNone {
		return
	}
	if f.tokensPerEvent == 0 {
		f.tokensPerEvent = f.service.backendStats.TokensPerEvent(f.Reservation.Ticket.Backend.ID)
	}
	tokens := a.StreamedTokens(f.tokensPerEvent) / f.choices()
	f.recordLater(f.meter.Add(tokens, time.Since(f.Call.Record.Began)))
	f.Reservation.Ticket.NoteTokens(tokens)
}

// correctStreamedTokens corrects NoteChunk's count with the recorded usage of a finished response.
// The correction also applies to the backend's next streams.
func (f *Reporter) correctStreamedTokens(a *answer.Scanner) {
	r := &f.Call.Record
	if !a.Events || r.OutputEstimated && a.StreamedText() > 0 {
		return
	}
	f.recordLater(f.meter.Correct(float64(r.OutputTokens)/f.choices(), float64(a.TokensByText())/f.choices(), time.Since(r.Began)))
	shown := (f.meter.First() + float64(r.Later.Tokens)) * f.choices()
	if perEvent, ok := a.TokensPerEvent(min(int64(shown), r.OutputTokens)); ok && !f.HasUnknownSource() {
		f.service.backendStats.AddTokensPerEvent(f.Reservation.Ticket.Backend.ID, perEvent)
	}
}

func (f *Reporter) recordLater(l tokentime.Later) {
	f.Call.Record.Later = l
	f.Call.Account.NoteLater(l)
}

// choices returns how many responses the engine generates in parallel.
func (f *Reporter) choices() float64 { return float64(max(f.Prompt.Parsed.Choices, 1)) }

// RecordUsage writes the request's usage into its record, from a response that has ended, complete
// or not.
func (f *Reporter) RecordUsage(a *answer.Scanner) {
	// A stored response repeats the counts of the request that created it.
	if f.Prompt.Request.Work == query.WorkNone {
		f.recordJobOutput(a)
		return
	}
	f.noteUncountedJob(a)
	f.recordTokens(a)
	f.correctStreamedTokens(a)
}

// recordTokens is RecordUsage for a request that computes.
func (f *Reporter) recordTokens(a *answer.Scanner) {
	r := &f.Call.Record
	r.Uncacheable = f.isUncacheable()
	u, reported := a.Usage()
	if tokens, estimated := a.OutputTokens(); tokens > 0 || reported {
		r.OutputTokens, r.OutputEstimated = tokens, estimated
	}
	r.Audio = cmp.Or(a.Audio(), f.Prompt.Audio)
	if !reported {
		f.EstimatePrompt()
		return
	}
	r.PromptTokens, r.CachedTokens = u.Prompt, u.Cached
	f.recordCut()
	if apart := a.ChoiceUsage(); apart.Choices > 0 && f.Prompt.Parsed.Choices > 1 {
		f.recordChoices(apart)
	}
	if a.PrefillUsage.Prompt > 0 { // some decode engines report all transferred tokens as cached
		r.CachedTokens = min(a.PrefillUsage.Cached, u.Prompt)
	}
	// Some engines leave out a count of 0. A stream that was disconnected may simply have ended
	// before its usage.
	if r.CachedTokens < 0 && r.End == observe.EndWhole && !f.HasUnknownSource() && f.service.backendStats.ReportsCached(backendstats.ComputedOn(&r.Record)) {
		r.CachedTokens = 0
	}
}

// RecordSocketUsage records a WebSocket's usage so far, and charges it to the tenant's limits at
// once, since a socket may last for hours. It is called by the goroutine that reads the engine's
// messages, while the request's own goroutine leaves the record alone.
func (f *Reporter) RecordSocketUsage(u answer.Usage, audio time.Duration) {
	r := &f.Call.Record
	r.Audio = audio
	r.PromptTokens, r.CachedTokens, r.OutputTokens = u.Prompt, u.Cached, u.Completion
	r.Uncacheable = true // the gateway sees no prompt, so it can't route for a cache
	f.Call.Caller.Permit.SettleTokens(tenant.Tokens{Total: r.Tokens(), Cached: max(u.Cached, 0)})
}

// recordCut decides whether the engine has truncated the recorded prompt. Such a prompt begins
// elsewhere with each turn, so no cache helps it.
func (f *Reporter) recordCut() {
	r := &f.Call.Record
	if f.contextBackend() == nil || r.PromptTokens <= 0 {
		return
	}
	found := f.Prompt.ContextAt(f.Reservation.Ticket.Backend)
	f.cut = f.Prompt.JudgeCut(found, r.PromptTokens)
	if r.End == observe.EndWhole { // Ollama begins a stream of messages with an estimate
		f.Prompt.LearnCount(found, r.PromptTokens)
	}
	r.WasCut = f.cut == prompt.WasCut
	r.Uncacheable = r.Uncacheable || f.cut != prompt.NotCut
}

// recordChoices records the usage of an engine that counts each choice separately. In a complete
// response, a choice without counts is assumed to be as long as the others.
func (f *Reporter) recordChoices(u answer.ChoiceUsage) {
	r, choices, prompts := &f.Call.Record, f.Prompt.Parsed.Choices, max(f.Prompt.Parsed.Prompts, 1)
	r.PromptTokens, r.CachedTokens = u.Sum.Prompt*prompts/u.Choices, u.Sum.Cached*prompts/u.Choices
	r.OutputEstimated = u.Choices < choices
	r.PromptEstimated = r.OutputEstimated && prompts > 1
	if r.End == observe.EndWhole {
		r.OutputTokens = u.Sum.Completion * choices / u.Choices
	} else {
		r.OutputTokens = max(r.OutputTokens, u.Sum.Completion)
	}
}

// EstimatePrompt records an estimate of the prompt's tokens if an engine has worked on the request
// without reporting them.
func (f *Reporter) EstimatePrompt() {
	if r := &f.Call.Record; f.Prompt.Request.Work != query.WorkNone {
		r.PromptTokens, r.PromptEstimated = cmp.Or(answer.AudioTokens(r.Audio), f.Prompt.EstimateTokens()), true
		r.Uncacheable = f.isUncacheable()
		if !r.HadOutput { // its client has left while it waited
			f.noteBacklog()
		}
	}
}

// isUncacheable reports whether a request that computes has no use for a cache.
func (f *Reporter) isUncacheable() bool {
	return f.Prompt.Request.Work == query.WorkPrompt || f.Prompt.Request.SkipsCache
}

// RecordAccount writes into the record what became of the recorded prompt's tokens. It follows
// LearnUsage, if that runs.
func (f *Reporter) RecordAccount() {
	if r := &f.Call.Record; r.PromptTokens > 0 && !r.Uncacheable && !f.HasUnknownSource() {
		r.Account = f.Reservation.Ticket.Account(r.PromptTokens, r.CachedTokens, r.LostTokens)
	}
}

// LearnUsage passes the recorded prompt of a complete response to the router and the KV index, as
// far as the engine has counted it.
func (f *Reporter) LearnUsage(o *attempt.Outcome) {
	r, e, a := &f.Call.Record, f.Call.Client.Endpoint, &o.Answer.Scanner
	if r.PromptEstimated && e.CBR != cbr.Other {
		f.Call.Env.Metrics.NoUsage.WithLabelValues(f.Prompt.Parsed.Model).Inc()
	}
	if r.PromptEstimated || !f.isMeasuredBy(a) || f.HasUnknownSource() {
		return
	}
	if f.cut != prompt.NotCut { // the counts are for a different text than was routed
		return
	}
	prompt, cached := r.PromptTokens/a.Answers(), r.CachedTokens/a.Answers()
	// A presumed miss must not reduce what is known about the cache.
	if own, _ := a.Usage(); own.Cached < 0 {
		cached = -1
	}
	if o.IsDecode { // the cached tokens are not this engine's
		f.Reservation.Ticket.Observe(prompt, -1)
		return
	}
	if !e.Native || cached >= 0 { // Ollama may count only what it computed
		f.Reservation.Ticket.Observe(prompt, cached)
		f.Prompt.NoteRewrite(f.Reservation.Ticket.Rewrite)
	}
	f.Reservation.Ticket.ObservePrefill(a.Prefill())
	f.Reservation.Query.Observe(f.Reservation.Ticket, prompt, cached)
}

// isMeasuredBy reports whether the response's counts describe work that this request caused. A
// stored response repeats old counts, and a queued one has none yet.
func (f *Reporter) isMeasuredBy(a *answer.Scanner) bool {
	return f.Prompt.Request.Work != query.WorkNone && !(a.WantsStatus && a.ResponseStatus() == answer.Running)
}

// LearnOutput tells the router and the limiter the length of a complete response, for each of its
// choices.
func (f *Reporter) LearnOutput(a *answer.Scanner) {
	if f.Prompt.Request.Work != query.WorkAnswer || !f.isMeasuredBy(a) {
		return
	}
	wantsText := f.Prompt.Request.MaxOutputTokens != 1 && f.Call.Client.Endpoint.CBR != cbr.TokenIDs
	f.Call.Record.Empty = wantsText && a.LacksText()
	f.Call.Record.RepeatsToken = !f.Prompt.Parsed.IgnoresEOS && a.RepeatsOneToken()
	choices := max(f.Prompt.Parsed.Choices, a.Answers())
	if tokens := (f.Call.Record.OutputTokens + choices - 1) / choices; tokens > 0 {
		f.Reservation.Ticket.ObserveOutput(tokens)
		if a.Events {
			f.Reservation.Ticket.ObserveTimePerToken(f.Call.Record.Later.Mean())
		}
		if f.Prompt.HasPermit {
			f.Call.Env.Limiter.LearnAnswer(f.Call.Caller.Tenant, f.Prompt.AskedAnswer(), tokens)
		}
	}
}
