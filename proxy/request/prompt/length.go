package prompt

import (
	"bytes"
	"cmp"
	"fmt"
	"math"
	"slices"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/backend/reported"
	"kvca/proxy/request/apierror"
	"kvca/proxy/tenant"
	"kvca/router/fleet"
	"kvca/router/query"
	"kvca/state/cbr"
)

const (
	// MaxBytesPerToken is more bytes of CBR than a token of ordinary text has.
	MaxBytesPerToken = 6
	// minBytesPerToken stands in for a count of the text where the body has media, whose encoding
	// is not text.
	minBytesPerToken = 3
)

// length is the size of a call's prompt, whichever model gets it. For several prompts or inputs it
// is the mean. The zero value is unknown, and fits everywhere.
//
// Only the engine counts tokens, so there are three estimates. Take 12,000 bytes of English. They
// are at least 2,000 tokens, usually 3,000, and at most about 4,200. An engine that rejects long
// prompts is ruled out by the lowest figure, since it judges near cases itself. An engine that
// truncates them is avoided by the highest.
type length struct {
	bytes int64 // of CBR; 0 for token IDs
	parts int64 // prompts or inputs
	// mostTokens is 0 while no engine truncates prompts.
	mostTokens int64
	// hasMedia says that bytes has media at a fixed rate, which may be far from the model's.
	hasMedia bool
}

// measure returns the length of a parsed body.
func (r *reader) measure(parsed *cbr.Request) length {
	e, parts := r.client.Endpoint, max(parsed.Prompts, parsed.Inputs, 1)
	l := length{bytes: parsed.Bytes / parts, parts: parts, hasMedia: parsed.Media}
	switch {
	case !e.Computes, e.CBR == cbr.Other && !e.PromptOnly:
		return length{}
	case parsed.HasTokenIDs && e.PromptOnly && r.models.pool.MayCutPrompts():
		ids := int64(bytes.Count(r.body.Data, []byte(","))) + 1
		return length{parts: parts, mostTokens: ids / parts}
	// A token takes more bytes as a number than as text.
	case parsed.HasTokenIDs && e.CBR != cbr.Chat:
		return length{}
	case e.CBR == cbr.Other:
		l.bytes = int64(r.jsonWork(parsed)) / parts
	}
	switch {
	case !r.models.pool.MayCutPrompts():
	case parsed.Media:
		l.mostTokens = l.bytes / minBytesPerToken
	default:
		l.mostTokens = mostTokens(r.body.Data) / parts
	}
	return l
}

// clearlyExceeds reports whether even the lowest estimate is above a context of the given size. It
// is false for an unknown context.
func (l length) clearlyExceeds(tokens int64) bool {
	return tokens > 0 && !l.hasMedia && l.bytes/MaxBytesPerToken > tokens
}

// contextAt returns what the request would find at a backend with a model. It is the zero value for
// a backend that was removed.
func (m *ModelResolver) contextAt(facts *fleet.Backend, model string) reported.Context {
	if b := m.pool.Of(facts); b != nil {
		return b.Contexts.ForRequest(model, m.needs.numCtx)
	}
	return reported.Context{}
}

// usualTokens estimates the prompt by the model's earlier responses.
func (m *ModelResolver) usualTokens(model string) int64 {
	return m.call.Env.Router.Tokens(model, m.needs.length.bytes)
}

// mayBeCut reports whether an engine with that context may truncate the prompt. It leaves a margin
// of 10 % above the usual estimate, for a vocabulary that is even smaller than mostTokens assumes.
func (m *ModelResolver) mayBeCut(c reported.Context, model string) bool {
	return c.Cuts && c.Tokens > 0 && max(m.needs.length.mostTokens, m.usualTokens(model)*11/10) > c.Tokens
}

// isTooShort reports whether a backend would clearly reject the prompt for its length, or may
// truncate it.
func (m *ModelResolver) isTooShort(b *fleet.Backend, model string) bool {
	c := m.contextAt(b, model)
	return m.needs.length.clearlyExceeds(c.Tokens) || m.mayBeCut(c, model)
}

// ContextAt returns what the request would find at a backend.
func (p *Prompt) ContextAt(b *fleet.Backend) reported.Context {
	return p.models.contextAt(b, p.Request.Model)
}

// ContextLength is the context length of the request at a backend, in tokens; 0 if unknown.
func (p *Prompt) ContextLength(b *fleet.Backend) int64 { return p.ContextAt(b).Tokens }

// AskedBytes is the size of the prompt and the longest response that it allows, in bytes of CBR. It
// is 0 if that says too little about its tokens.
func (p *Prompt) AskedBytes() int64 {
	// This is fixed, so that sizes stay comparable while the model's own rate is learned.
	const bytesPerToken = 4
	l := p.models.needs.length
	if l.bytes == 0 || l.hasMedia {
		return 0
	}
	return l.bytes + bytesPerToken*min(p.Parsed.MaxOutputTokens, math.MaxInt32)
}

// EstimateTokens estimates the request's tokens from its prefill work.
func (p *Prompt) EstimateTokens() int64 {
	if !p.Call.Client.Endpoint.Computes {
		return 1
	}
	return max(p.Request.Bytes/bytesPerToken, 1)
}

// AskedAnswer describes the response that the request asks for.
func (p *Prompt) AskedAnswer() tenant.Answer {
	return tenant.Answer{Model: p.Parsed.Model, MaxTokens: p.Parsed.MaxOutputTokens, Choices: p.Parsed.Choices}
}

// LimitAt is the context by which a backend can reject the request. It is 0 if the backend reports
// none, or one that the request surely fits into: a rejection then shows a lower limit, such as the
// limit of a proxy or of the engine's memory.
func (p *Prompt) LimitAt(b *fleet.Backend) int64 {
	const fewestBytesPerToken = 2
	length, size := p.ContextLength(b), p.AskedBytes()
	if size > 0 && size/fewestBytesPerToken < length {
		return 0
	}
	return length
}

// WasRefusedAt reports whether a backend has recently rejected a request for its length that was no
// longer than this one.
func (p *Prompt) WasRefusedAt(facts *fleet.Backend) bool {
	b := p.models.pool.Of(facts)
	return b != nil && b.Contexts.HasRejected(p.Request.Model, p.AskedBytes(), time.Now())
}

// NumCtx is the context that the request asks Ollama for, in tokens; 0 for none.
func (p *Prompt) NumCtx() int64 { return p.models.needs.numCtx }

// ClearlyExceeds reports whether even the lowest estimate of the prompt is above a known context of
// the given size.
func (p *Prompt) ClearlyExceeds(tokens int64) bool {
	return p.models.needs.length.clearlyExceeds(tokens)
}

// MayBeCut reports whether an engine with that context would truncate the prompt, by the highest
// estimate.
func (p *Prompt) MayBeCut(c reported.Context) bool { return p.models.mayBeCut(c, p.Request.Model) }

// IsLikelyCut is MayBeCut by the usual estimate.
func (p *Prompt) IsLikelyCut(c reported.Context) bool {
	return p.MayBeCut(c) && p.models.usualTokens(p.Request.Model) > c.Tokens
}

// Cut says whether an engine has read the whole prompt.
type Cut uint8

// The verdicts.
const (
	NotCut Cut = iota
	// PerhapsCut is for a prompt so near the context that the estimate's error may explain the
	// engine's count.
	PerhapsCut
	WasCut
)

// JudgeCut compares the prompt with the tokens that an engine with that context has counted. An
// engine counts only what it has kept: it either fills the context, or drops whole messages.
func (p *Prompt) JudgeCut(c reported.Context, counted int64) Cut {
	if p.Request.Work == query.WorkPrompt {
		return p.judgeInputs(c, counted)
	}
	counted /= max(p.Parsed.Prompts, p.Parsed.Inputs, 1)
	if !p.MayBeCut(c) || counted > c.Tokens { // a greater count shows that the context has grown
		return NotCut
	}
	usual := p.models.usualTokens(p.Request.Model)
	isLong := usual > c.Tokens
	if p.Parsed.Media { // the tokens of an image are unknown, so only the text is evidence
		usual = p.models.leastTokens(p.Request.Model)
	}
	lacksAFifth, lacksMost := 5*counted < 4*usual, 3*counted < usual
	switch {
	case counted == c.Tokens, lacksMost, isLong && lacksAFifth:
		return WasCut
	case isLong:
		return PerhapsCut
	}
	return NotCut
}

const (
	// defaultBatchTokens is Ollama's default num_batch for embedding models. Ollama truncates each
	// input to num_batch if that is below the context, and does not report the setting.
	defaultBatchTokens = 2048
	// maxSpecialTokens is how many tokens at the start and the end of an input an engine may leave
	// out of its count.
	maxSpecialTokens = 2
)

// inputLimit returns the length above which an engine with that context may truncate an input of an
// embedding, in tokens.
func inputLimit(c reported.Context) int64 {
	return min(cmp.Or(c.Tokens, defaultBatchTokens), defaultBatchTokens)
}

// judgeInputs is JudgeCut for embeddings. An engine keeps the beginning of a long input, so a count
// below the limit is not a truncation, however long the text is. Small vocabularies have a single
// token for an unknown word.
func (p *Prompt) judgeInputs(c reported.Context, counted int64) Cut {
	if !p.isNear(c) || counted < inputLimit(c)-maxSpecialTokens {
		return NotCut
	}
	each := counted / p.models.needs.length.parts
	if each < p.models.leastTokens(p.Request.Model) || each == c.Tokens {
		return WasCut
	}
	return NotCut
}

// lowerBound is how many tokens a call's prompt has at least. Only that is enough evidence to keep
// the prompt away from a backend permanently.
//
// Say a chat's text shows 3,000 tokens, and the engine counts 4,000: a surplus of 1,000. The next
// turn repeats that chat, and its text shows 3,200. So it has 4,200 at least, and an engine with a
// context of 4,096 would truncate it.
type lowerBound struct {
	text textSize
	// isMeasured says that text is set. Few prompts come near a context, so the others are never
	// measured.
	isMeasured bool
	// surplus is what an engine has counted beyond the text, for the beginning of this prompt and
	// that model.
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

// leastTokens returns the lower bound for a model. It is 0 if the client asks for truncation, and
// if the body was released before it was measured.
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
func (m *ModelResolver) exceeds(c reported.Context, model string) bool {
	least := m.needs.least
	// This saves measuring.
	mayExceed := least != nil && m.needs.length.bytes/maxCharsPerToken+least.surplus > c.Tokens
	return c.Tokens > 0 && mayExceed && m.leastTokens(model) > c.Tokens
}

// forbidsCuts is true for OpenAI's and Anthropic's APIs, whose clients expect an error. An engine's
// own API may truncate prompts.
func (m *ModelResolver) forbidsCuts() bool {
	return m.pool.MayCutPrompts() && !m.cfg.CutPrompts && !m.call.Client.Endpoint.Native
}

// cannotTake reports whether a backend with that context would surely reject the prompt, or
// truncate it although it must not.
//
// An assumed context is not evidence, since the operator may have raised it. The request then goes
// there, and is judged before its first output. A data plane delivers the response by itself, so
// for its requests the assumption must suffice.
func (m *ModelResolver) cannotTake(c reported.Context, model string) bool {
	return (!c.IsAssumed || m.call.OutOfReach != nil) && (!c.Cuts || m.forbidsCuts()) && m.exceeds(c, model)
}

// wouldCut reports whether a backend must not get the prompt, because it would surely truncate it.
func (m *ModelResolver) wouldCut(b *fleet.Backend, model string) bool {
	if !m.forbidsCuts() {
		return false
	}
	c := m.contextAt(b, model)
	return c.Cuts && m.cannotTake(c, model)
}

// WouldCut reports whether a backend must not get the prompt, because it would surely truncate it.
func (p *Prompt) WouldCut(b *fleet.Backend) bool { return p.models.wouldCut(b, p.Request.Model) }

// WouldBeCut reports whether WouldCut is true for any backend of the prompt's model.
func (p *Prompt) WouldBeCut() bool {
	return p.models.forbidsCuts() && slices.ContainsFunc(p.CurrentBackends(), p.WouldCut)
}

// ErrLongerContextAway replaces a rejection for length, which would make the client drop a prompt
// that the model accepts.
var ErrLongerContextAway = apierror.Unavailable("no_backend",
	"The backends with enough context for this request can't take it at the moment. Try again shortly.")

// RefusalForLength returns an error if no backend of the prompt's model can take it, whether in
// service or not. That is ErrLongerContextAway if the request is due for a fallback model, and that
// model has a backend which might.
func (p *Prompt) RefusalForLength() error {
	var longest reported.Context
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

// tooLong has Anthropic's wording, which Claude Code looks for, and OpenAI's, which LiteLLM does.
// Codex uses the code.
func (p *Prompt) tooLong(c reported.Context) *apierror.Error {
	tokens := max(p.models.leastTokens(p.Request.Model), p.models.usualTokens(p.Request.Model), c.Tokens+1)
	message := fmt.Sprintf("This model's maximum context length is %d tokens, and the prompt is too long: %d tokens > %[1]d maximum, by an estimate. Shorten it.", c.Tokens, tokens)
	if c.Cuts {
		message += " The server would truncate it. An operator can raise the server's context length, or allow truncation with --cut-prompts."
	}
	return apierror.BadRequest(apierror.CodeTooLong, message, "")
}

// ExceedsAllContexts reports whether the prompt is clearly too long for every backend of its model,
// so that it will fill no cache.
func (p *Prompt) ExceedsAllContexts() bool {
	backends := p.CurrentBackends()
	return len(backends) > 0 && !slices.ContainsFunc(backends, func(b *fleet.Backend) bool {
		c := p.ContextAt(b)
		return c.Cuts || !p.ClearlyExceeds(c.Tokens)
	})
}

// MayExceedAllContexts reports whether every backend of its model may reject the prompt and its
// response as too long. It leaves a margin of 10 % above the usual estimate. A limit on the
// response that no prompt would fit with is treated as one that engines lower.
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

// RefusalOfAnswer returns an error if a backend's response is to a prompt that it has truncated
// although it must not. The client has received nothing of that response. counted is the response's
// count of prompt tokens, or 0. Unless the backend's context is known, it is read first, which may
// take a second.
func (p *Prompt) RefusalOfAnswer(b *backend.Backend, counted int64) error {
	m, model := &p.models, p.Request.Model
	if !m.forbidsCuts() {
		return nil
	}
	c := p.ContextAt(b.Facts())
	if c.Cuts && c.IsAssumed && (m.exceeds(c, model) || m.exceeds(reported.Context{Tokens: leastDefaultContext}, model)) {
		b.ReadLoadedContext(model)
		c = p.ContextAt(b.Facts())
	}
	if p.MeasureIfNearContext(b) && (p.LearnCount(c, counted) || m.cannotTake(c, model)) {
		return p.TruncationError(b)
	}
	return p.RefusalOfInputs(b, counted)
}

// MeasureIfNearContext reports whether a backend's count of tokens might prove a truncation that
// the API forbids. It then measures the body, which is released before a stream's count arrives. b
// may be nil.
func (p *Prompt) MeasureIfNearContext(b *backend.Backend) bool {
	if b == nil || !p.models.forbidsCuts() || !p.isNear(p.ContextAt(b.Facts())) {
		return false
	}
	p.models.leastTokens(p.Request.Model)
	return true
}

// TruncationError is the client's error for a prompt that a backend has truncated.
func (p *Prompt) TruncationError(b *backend.Backend) *apierror.Error {
	c := p.ContextAt(b.Facts())
	if p.Request.Work != query.WorkPrompt || inputLimit(c) == c.Tokens || p.models.exceeds(c, p.Request.Model) {
		return p.tooLong(c)
	}
	return apierror.BadRequest(apierror.CodeTooLong, "The input is too long: the server truncated it, so the result would cover only its beginning. "+
		"Split the input. An operator can raise the server's batch size and context (num_batch and num_ctx in Ollama), or allow truncation with --cut-prompts.", "")
}

// isNear reports whether the prompt may fill half of a context that truncates, so that its next
// turn may fill all. For embeddings, it reports whether an input may exceed inputLimit.
func (p *Prompt) isNear(c reported.Context) bool {
	if l := p.models.needs.length; p.Request.Work == query.WorkPrompt {
		return c.Cuts && l.mostTokens*l.parts > inputLimit(c)
	}
	return p.MayBeCut(reported.Context{Tokens: c.Tokens / 2, Cuts: c.Cuts})
}

// LearnCount records the prompt tokens that an engine with that context has counted, for this call
// and for the chat's next turns. It reports whether the count proves a truncation.
func (p *Prompt) LearnCount(c reported.Context, counted int64) (provesCut bool) {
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
	// An engine that runs tools by itself counts several prompts, and so more than this one can
	// have.
	if least.end != 0 && least.model == p.Request.Model && m.needs.length.parts == 1 && (provesCut || each <= m.needs.length.mostTokens) {
		least.surplus = max(least.surplus, each-least.text.leastTokens()-least.text.reasoningChars)
		p.service.surpluses.Add(least.end, least.surplus)
	}
	return provesCut
}
