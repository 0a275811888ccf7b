package prompt

import (
	"fmt"
	"slices"

	"kvca/proxy/backend"
	"kvca/proxy/request/apierror"
	"kvca/router/fleet"
	"kvca/router/query"
)

// lowerBound is how many tokens a call's prompt has at least. Only that is evidence enough to keep the prompt from a backend for good.
//
// Say a chat's text shows 3,000 tokens, and the engine counts 4,000: a surplus of 1,000. The next turn repeats that chat, and its text
// shows 3,200. So it has 4,200 at least, and an engine with a context of 4,096 would cut it.
type lowerBound struct {
	text textSize
	// isMeasured says that text is set. Few prompts come near a context, so the others are never measured.
	isMeasured bool
	// surplus is what an engine has counted beyond the text, for the beginning of this prompt and that model.
	surplus int64
	model   string
	// end is the hash of the prompt up to the end of its last message, or 0.
	end uint64
}

// maxSurpluses bounds the prompts whose surplus a node remembers. Each takes about 100 bytes.
const maxSurpluses = 1 << 14

// recallSurplus finds the latest earlier turn that an engine has counted.
func (r *reader) recallSurplus() {
	if r.Hasher == nil || !r.models.pool.MayCutPrompts() {
		return
	}
	ends := r.Hasher.Ends()
	r.least.model = r.Parsed.Model
	if len(ends) > 0 {
		r.least.end = ends[len(ends)-1].Hash
	}
	for _, end := range slices.Backward(ends) {
		if surplus, isKnown := r.service.surpluses.Get(end.Hash); isKnown {
			r.least.surplus = surplus
			return
		}
	}
}

// leastTokens returns the lower bound for a model. It is 0 if the client asks for a cut, and if the body has gone before it was measured.
func (m *ModelResolver) leastTokens(model string) int64 {
	least := m.needs.least
	if least == nil {
		return 0
	}
	if !least.isMeasured && len(m.call.Body.Data) > 0 {
		least.text = measureText(m.call.Body.Data, !m.needs.narrowsTools)
		least.isMeasured = true
	}
	tokens := least.text.leastTokens() / m.needs.length.parts
	switch {
	case least.text.asksForCut:
		return 0
	case model == least.model:
		return tokens + least.surplus
	}
	return tokens
}

// exceeds reports whether the prompt is surely longer than a known context.
func (m *ModelResolver) exceeds(c backend.Context, model string) bool {
	least := m.needs.least
	mayExceed := least != nil && m.needs.length.bytes/maxCharsPerToken+least.surplus > c.Tokens // saves measuring
	return c.Tokens > 0 && mayExceed && m.leastTokens(model) > c.Tokens
}

// forbidsCuts is true for OpenAI's and Anthropic's APIs, whose clients expect an error. An engine's own API may cut prompts.
func (m *ModelResolver) forbidsCuts() bool {
	return m.pool.MayCutPrompts() && !m.cfg.CutPrompts && !m.call.Client.Endpoint.Native
}

// cannotTake reports whether a backend with that context would surely refuse the prompt, or cut it although it must not.
//
// An assumed context is no evidence, since the operator may have raised it. The request then goes there, and is judged before its first
// output. A data plane delivers the answer by itself, so for its requests the assumption has to do.
func (m *ModelResolver) cannotTake(c backend.Context, model string) bool {
	return (!c.IsAssumed || m.call.OutOfReach != nil) && (!c.Cuts || m.forbidsCuts()) && m.exceeds(c, model)
}

// wouldCut reports whether a backend must not get the prompt, because it would surely cut it.
func (m *ModelResolver) wouldCut(b *fleet.Backend, model string) bool {
	if !m.forbidsCuts() {
		return false
	}
	c := m.contextAt(b, model)
	return c.Cuts && m.cannotTake(c, model)
}

// WouldCut reports whether a backend must not get the prompt, because it would surely cut it.
func (p *Prompt) WouldCut(b *fleet.Backend) bool { return p.models.wouldCut(b, p.Request.Model) }

// WouldBeCut reports whether WouldCut is true for any backend of the prompt's model.
func (p *Prompt) WouldBeCut() bool {
	return p.models.forbidsCuts() && slices.ContainsFunc(p.CurrentBackends(), p.WouldCut)
}

// ErrLongerContextAway stands in for a refusal for length, which would make the client drop a prompt that the model takes.
var ErrLongerContextAway = apierror.Unavailable("no_backend",
	"The backends with enough context for this request can't take it at the moment. Try again shortly.")

// RefusalForLength returns an error if no backend of the prompt's model can take it, be it in service or not. That is
// ErrLongerContextAway if the request is due for a fallback model, and that has a backend which might.
func (p *Prompt) RefusalForLength() error {
	var longest backend.Context
	for _, b := range p.CurrentBackends() {
		c := p.ContextAt(b)
		if !p.models.cannotTake(c, p.Request.Model) {
			return nil
		}
		longest.Tokens = max(longest.Tokens, c.Tokens)
		longest.Cuts = longest.Cuts || c.Cuts
	}
	hasBackends := func(model string) bool { return len(p.models.membersOf(model)) > 0 }
	switch {
	case longest.Tokens == 0:
		return nil
	case p.FallbackFor() != "", !p.models.canServe(p.Request.Model) && slices.ContainsFunc(p.UsableFallbacks(), hasBackends):
		return ErrLongerContextAway
	}
	return p.tooLong(longest)
}

// tooLong has Anthropic's words, which Claude Code looks for, and OpenAI's, which LiteLLM does. Codex goes by the code.
func (p *Prompt) tooLong(c backend.Context) *apierror.Error {
	tokens := max(p.models.leastTokens(p.Request.Model), p.models.usualTokens(p.Request.Model), c.Tokens+1)
	message := fmt.Sprintf("This model's maximum context length is %d tokens, and the prompt is too long: %d tokens > %[1]d maximum, by an estimate. Shorten it.", c.Tokens, tokens)
	if c.Cuts {
		message += " The server would leave out a part of it. An operator can raise the server's context, or allow that with --cut-prompts."
	}
	return apierror.BadRequest(apierror.CodeTooLong, message, "")
}

// ExceedsAllContexts reports whether the prompt is clearly too long for every backend of its model, so that it will fill no cache.
func (p *Prompt) ExceedsAllContexts() bool {
	backends := p.CurrentBackends()
	return len(backends) > 0 && !slices.ContainsFunc(backends, func(b *fleet.Backend) bool {
		c := p.ContextAt(b)
		return c.Cuts || !p.ClearlyExceeds(c.Tokens)
	})
}

// MayExceedAllContexts reports whether every backend of its model may refuse the prompt and its answer as too long. It leaves a margin of
// 10 % above the usual estimate. A limit on the answer that no prompt would fit beside is taken for one that engines lower.
func (p *Prompt) MayExceedAllContexts() bool {
	tokens := p.models.usualTokens(p.Request.Model) * 11 / 10
	return !slices.ContainsFunc(p.CurrentBackends(), func(b *fleet.Backend) bool {
		room := p.ContextAt(b).Tokens
		if answer := p.Parsed.MaxOutputTokens; answer < room {
			room -= answer
		}
		return room == 0 || tokens <= room
	})
}

// leastDefaultContext is the shortest context that Ollama has ever chosen by itself, in tokens.
const leastDefaultContext = 2048

// RefusalOfAnswer returns an error if a backend's answer is to a prompt that it has cut although it must not. The client has had nothing
// of that answer. counted is the answer's count of prompt tokens, or 0. Unless the backend's context is known, it is read first, which
// may take a second.
func (p *Prompt) RefusalOfAnswer(b *backend.Backend, counted int64) error {
	m, model := &p.models, p.Request.Model
	if !m.forbidsCuts() {
		return nil
	}
	c := p.ContextAt(b.Facts())
	if c.Cuts && c.IsAssumed && (m.exceeds(c, model) || m.exceeds(backend.Context{Tokens: leastDefaultContext}, model)) {
		b.ReadLoadedContext(model)
		c = p.ContextAt(b.Facts())
	}
	if !p.isNear(c) {
		return nil
	}
	m.leastTokens(model) // measures the body, which has gone when a stream's count comes
	if p.LearnCount(c, counted) || m.cannotTake(c, model) {
		return p.tooLong(c)
	}
	return nil
}

// isNear reports whether the prompt may fill half of a context that cuts, so that its next turn may fill all.
func (p *Prompt) isNear(c backend.Context) bool {
	return p.MayBeCut(backend.Context{Tokens: c.Tokens / 2, Cuts: c.Cuts})
}

// LearnCount takes the prompt tokens that an engine with that context has counted, for this call and for the chat's next turns. It
// reports whether the count proves a cut.
func (p *Prompt) LearnCount(c backend.Context, counted int64) (provesCut bool) {
	m, least := &p.models, p.models.needs.least
	if counted <= 0 || least == nil || !least.isMeasured || least.text.asksForCut || p.Parsed.Choices > 1 || !p.isNear(c) {
		return false
	}
	each := counted / m.needs.length.parts
	leavesNoRoom := each == c.Tokens && p.Request.Work == query.WorkAnswer
	provesCut = p.JudgeCut(c, counted) == WasCut && (leavesNoRoom || each < m.leastTokens(p.Request.Model))
	if provesCut {
		each = c.Tokens + 1
	}
	// An engine that runs tools by itself counts several prompts, and so more than this one can have.
	if least.end != 0 && least.model == p.Request.Model && m.needs.length.parts == 1 && (provesCut || each <= m.needs.length.mostTokens) {
		least.surplus = max(least.surplus, each-least.text.leastTokens()-least.text.reasoningChars)
		p.service.surpluses.Add(least.end, least.surplus)
	}
	return provesCut
}
