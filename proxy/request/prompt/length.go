package prompt

import (
	"math"

	"kvca/proxy/backend"
	"kvca/router/fleet"
	"kvca/state/cbr"
)

const (
	// MaxBytesPerToken is more bytes of CBR than a token of ordinary text has.
	MaxBytesPerToken = 6
	// minBytesPerToken stands in for a count of the text where the body has media, whose encoding is no text.
	minBytesPerToken = 3
)

// length is the size of a call's prompt, whichever model gets it. Of several prompts or inputs it is the mean. The zero value is
// unknown, and fits everywhere.
//
// Only the engine counts tokens, so there are three estimates. Take 12,000 bytes of English. They are at least 2,000 tokens,
// usually 3,000, and at most about 4,200. An engine that refuses long prompts is ruled out by the lowest figure, since it judges
// near cases itself. An engine that cuts them is avoided by the highest.
type length struct {
	bytes int64 // of CBR
	parts int64 // prompts or inputs
	// mostTokens is 0 while no engine cuts prompts.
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
	case parsed.HasTokenIDs && e.CBR != cbr.Chat: // a token takes more bytes as a number than as text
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

// clearlyExceeds reports whether even the lowest estimate is above a context of so many tokens. It is false for an unknown context.
func (l length) clearlyExceeds(tokens int64) bool {
	return tokens > 0 && !l.hasMedia && l.bytes/MaxBytesPerToken > tokens
}

// contextAt returns what the request would find at a backend with a model. It is the zero value for a backend that was removed.
func (m *ModelResolver) contextAt(facts *fleet.Backend, model string) backend.Context {
	if b := m.pool.Of(facts); b != nil {
		return b.ContextFor(model, m.needs.numCtx)
	}
	return backend.Context{}
}

// usualTokens estimates the prompt by the model's earlier answers.
func (m *ModelResolver) usualTokens(model string) int64 {
	return m.call.Env.Router.Tokens(model, m.needs.length.bytes)
}

// mayBeCut reports whether an engine with that context may cut the prompt. It leaves a margin of 10 % above the usual estimate, for
// a vocabulary that is even smaller than mostTokens assumes.
func (m *ModelResolver) mayBeCut(c backend.Context, model string) bool {
	return c.Cuts && c.Tokens > 0 && max(m.needs.length.mostTokens, m.usualTokens(model)*11/10) > c.Tokens
}

// isTooShort reports whether a backend would clearly refuse the prompt for its length, or may cut it.
func (m *ModelResolver) isTooShort(b *fleet.Backend, model string) bool {
	c := m.contextAt(b, model)
	return m.needs.length.clearlyExceeds(c.Tokens) || m.mayBeCut(c, model)
}

// ContextAt returns what the request would find at a backend.
func (p *Prompt) ContextAt(b *fleet.Backend) backend.Context {
	return p.models.contextAt(b, p.Request.Model)
}

// ContextLength is that of the request at a backend, in tokens; 0 if unknown.
func (p *Prompt) ContextLength(b *fleet.Backend) int64 { return p.ContextAt(b).Tokens }

// AskedBytes is the size of the prompt and the longest answer that it allows, in bytes of CBR. It is 0 if that says too little of its tokens.
func (p *Prompt) AskedBytes() int64 {
	const bytesPerToken = 4 // fixed, so that sizes stay comparable while the model's own rate is learned
	l := p.models.needs.length
	if l.bytes == 0 || l.hasMedia {
		return 0
	}
	return l.bytes + bytesPerToken*min(p.Parsed.MaxOutputTokens, math.MaxInt32)
}

// LimitAt is the context by which a backend can refuse the request. It is 0 if the backend tells none, or one that the request
// surely fits into: a refusal then shows a lower limit, such as that of a proxy or of the engine's memory.
func (p *Prompt) LimitAt(b *fleet.Backend) int64 {
	const fewestBytesPerToken = 2
	length, size := p.ContextLength(b), p.AskedBytes()
	if size > 0 && size/fewestBytesPerToken < length {
		return 0
	}
	return length
}

// WasRefusedAt reports whether a backend has lately refused a request for its length that was no longer than this one.
func (p *Prompt) WasRefusedAt(facts *fleet.Backend) bool {
	b := p.models.pool.Of(facts)
	return b != nil && b.HasRefusedLength(p.Request.Model, p.AskedBytes())
}

// NumCtx is the context that the request asks Ollama for, in tokens; 0 for none.
func (p *Prompt) NumCtx() int64 { return p.models.needs.numCtx }

// ClearlyExceeds reports whether even the lowest estimate of the prompt is above a known context of so many tokens.
func (p *Prompt) ClearlyExceeds(tokens int64) bool {
	return p.models.needs.length.clearlyExceeds(tokens)
}

// MayBeCut reports whether an engine with that context would cut the prompt, by the highest estimate.
func (p *Prompt) MayBeCut(c backend.Context) bool { return p.models.mayBeCut(c, p.Request.Model) }

// IsLikelyCut is MayBeCut by the usual estimate.
func (p *Prompt) IsLikelyCut(c backend.Context) bool {
	return p.MayBeCut(c) && p.models.usualTokens(p.Request.Model) > c.Tokens
}

// Cut says whether an engine has read the whole prompt.
type Cut uint8

// The verdicts.
const (
	NotCut Cut = iota
	// PerhapsCut is for a prompt so near the context that the estimate's error may explain the engine's count.
	PerhapsCut
	WasCut
)

// JudgeCut compares the prompt with the tokens that an engine with that context has counted. An engine counts only what it has kept:
// it either fills the context, or drops whole messages.
func (p *Prompt) JudgeCut(c backend.Context, counted int64) Cut {
	counted /= max(p.Parsed.Prompts, p.Parsed.Inputs, 1)
	if !p.MayBeCut(c) || counted > c.Tokens { // a greater count shows that the context has grown
		return NotCut
	}
	usual := p.models.usualTokens(p.Request.Model)
	lacksAFifth, lacksMost := 5*counted < 4*usual, 3*counted < usual
	switch {
	case counted == c.Tokens, !p.Parsed.Media && (lacksMost || usual > c.Tokens && lacksAFifth):
		return WasCut
	case usual > c.Tokens:
		return PerhapsCut
	}
	return NotCut
}
