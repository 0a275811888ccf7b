package reported

import (
	"cmp"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"kvca/proxy/backend/dialect"
)

// Contexts has the context lengths of one engine's models. In its methods, numCtx is the context
// that a request asks Ollama for, or 0. It is safe for concurrent use.
type Contexts struct {
	engine    *Latest
	requested *RequestedContexts

	// mu guards the fields below. No other lock is taken while it is held.
	mu          sync.Mutex
	byModel     map[string]*modelContext // see dialect.Properties.Contexts
	cutsPrompts bool
	maxTokens   int64                     // see dialect.Properties.MaxTokens
	rejected    map[string]rejectedLength // by model; at most dialect.MaxModels
}

// NewContexts returns the contexts of an engine. All engines of a pool share requested.
func NewContexts(engine *Latest, requested *RequestedContexts) *Contexts {
	return &Contexts{engine: engine, requested: requested}
}

// effective returns numCtx, or 0 if the engine ignores num_ctx.
func (cs *Contexts) effective(numCtx int64) int64 {
	if !cs.engine.Get().Dialect.TakesNumCtx {
		return 0
	}
	return numCtx
}

// ApplyProperties records the properties that were requested from the engine at the given time. It
// forgets the models that they omit.
func (cs *Contexts) ApplyProperties(p *dialect.Properties, at time.Time) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	byModel := make(map[string]*modelContext, len(p.Contexts))
	for model, reading := range p.Contexts {
		byModel[model] = cmp.Or(cs.byModel[model], new(modelContext))
		byModel[model].applyReading(reading, at, cs.requested.has(reading.Loaded))
	}
	cs.byModel = byModel
	cs.cutsPrompts = p.CutsPrompts
	cs.maxTokens = p.MaxTokens
}

// find returns nil unless the engine reports the contexts of its loaded models. A configured name
// may lack Ollama's tag.
func (cs *Contexts) find(model string) *modelContext {
	if c := cs.byModel[model]; c != nil || len(cs.byModel) == 0 {
		return c
	}
	return cs.byModel[model+dialect.DefaultTag]
}

// ForRequest returns what a request for a model would find.
func (cs *Contexts) ForRequest(model string, numCtx int64) Context {
	numCtx = cs.effective(numCtx)
	cs.mu.Lock()
	defer cs.mu.Unlock()
	listed, c := cs.length(model), cs.find(model)
	switch {
	case c == nil:
		return Context{Tokens: cmp.Or(numCtx, listed), Cuts: cs.cutsPrompts}
	case c.isSoft:
		return Context{Tokens: cmp.Or(c.longest, listed)}
	}
	return Context{
		Tokens: cmp.Or(c.tokensFor(numCtx), listed), Cuts: cs.cutsPrompts,
		IsAssumed: c.isAssumedFor(numCtx), Reloads: c.reloadsFor(numCtx), UsedAt: c.usedAt,
	}
}

// RecordRequest records that a request which runs the model is being sent.
func (cs *Contexts) RecordRequest(model string, numCtx int64, now time.Time) {
	numCtx = cs.effective(numCtx)
	cs.requested.Add(numCtx)
	cs.mu.Lock()
	defer cs.mu.Unlock()
	if c := cs.find(model); c != nil {
		c.noteRequest(numCtx, now)
	}
}

// RecordResponse records that the response to such a request has begun, and reports whether the
// loaded context may have changed.
func (cs *Contexts) RecordResponse(model string, numCtx int64, now time.Time) bool {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	c := cs.find(model)
	return c != nil && c.noteAnswer(cs.effective(numCtx), now)
}

// Length returns how many tokens of prompt and response the engine accepts for a model, or 0 if it
// reports no length. An adapter has the length of its base model.
func (cs *Contexts) Length(model string) int64 {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	return cs.length(model)
}

func (cs *Contexts) length(model string) int64 {
	listed := listedContext(cs.engine.Get().Models.Cards(), model)
	// Older versions of SGLang leave one token of the context unused.
	if cs.maxTokens > 0 && (listed == 0 || cs.maxTokens+1 < listed) {
		return cs.maxTokens
	}
	return listed
}

func listedContext(cards []dialect.ModelCard, model string) int64 {
	if len(cards) == 1 { // a configured name may differ from the engine's own
		return cards[0].ContextLength()
	}
	card := FindCard(cards, model)
	return cmp.Or(card.ContextLength(), FindCard(cards, card.Parent).ContextLength())
}

// RejectionMemory is how long a rejection for length is remembered. The engine may restart with a
// longer context.
const RejectionMemory = 10 * time.Minute

// rejectedLength is the shortest request that an engine has recently rejected for its length.
type rejectedLength struct {
	bytes int64
	at    time.Time
}

// RecordRejection records that the engine has rejected a request of this size as too long. The size
// substitutes for a context length that the engine does not report.
func (cs *Contexts) RecordRejection(model string, bytes int64, now time.Time) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	maps.DeleteFunc(cs.rejected, func(_ string, r rejectedLength) bool { return now.Sub(r.at) >= RejectionMemory })
	if cs.rejected == nil {
		cs.rejected = make(map[string]rejectedLength)
	}
	if before, isKnown := cs.rejected[model]; isKnown && bytes <= before.bytes || !isKnown && len(cs.rejected) < dialect.MaxModels {
		cs.rejected[model] = rejectedLength{bytes, now}
	}
}

// HasRejected reports whether the engine has recently rejected a request of at most this size as
// too long.
func (cs *Contexts) HasRejected(model string, bytes int64, now time.Time) bool {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	r, isKnown := cs.rejected[model]
	return isKnown && r.bytes <= bytes && now.Sub(r.at) < RejectionMemory
}

// Context is what a request would find at a backend.
type Context struct {
	// Tokens is the length of prompt and response that the engine accepts; 0 if unknown.
	Tokens int64
	// Cuts says that the engine truncates a longer prompt and serves it, where other engines reject
	// it.
	Cuts bool
	// IsAssumed says that the engine has yet to report Tokens for this request. It may have
	// restarted with another default since it did.
	IsAssumed bool
	// Reloads says that the engine would load the model again, if it has it in memory.
	Reloads bool
	// UsedAt is when this node last sent a request for the loaded context, or found it newly
	// loaded.
	UsedAt time.Time
}

// maxLoadTime is how long a request without a response is assumed to be loading its model. Until
// then, readings may show the previous load.
const maxLoadTime = time.Minute

// modelContext is what is known about one model's context at an engine that loads models on demand.
// Lengths are tokens, and 0 is unknown.
//
// Ollama has one context for each load of a model. A request may ask for it by num_ctx, and a value
// other than the loaded one makes Ollama load the model again. A request without num_ctx gets the
// server's default, which Ollama does not report. It only reports what is loaded.
//
// Say a server reports 4,096 tokens, which is treated as its default. A request with num_ctx 32,768
// goes there, and the server then reports 32,768. The default is still 4,096, so a request without
// num_ctx would cause a load, and get no more than that.
type modelContext struct {
	// loaded is the context in memory, and loadedFor the num_ctx that has led to it, 0 for none.
	loaded, loadedFor int64
	// byDefault is the context of a request without num_ctx. It is a guess until such a request of
	// this node has confirmed it.
	byDefault   int64
	isConfirmed bool
	// longest is the most that the model accepts, whatever a request asks for.
	longest int64
	isSoft  bool // see dialect.ModelContext

	// sentAt is when this node has sent a request whose effect no reading has shown yet, and
	// answeredAt when its response began.
	sentAt, answeredAt time.Time
	usedAt             time.Time // see Context.UsedAt
}

// tokensFor returns the context of a request with that num_ctx.
func (c *modelContext) tokensFor(numCtx int64) int64 {
	tokens := cmp.Or(numCtx, c.byDefault, c.longest)
	return min(tokens, cmp.Or(c.longest, tokens))
}

// reloadsFor reports whether a request with that num_ctx needs a context other than the loaded one.
func (c *modelContext) reloadsFor(numCtx int64) bool {
	isKnown := numCtx > 0 || c.isConfirmed
	return numCtx != c.loadedFor && !(isKnown && c.tokensFor(numCtx) == c.loaded)
}

// isAssumedFor returns Context.IsAssumed.
func (c *modelContext) isAssumedFor(numCtx int64) bool {
	return numCtx == 0 && (!c.isConfirmed || c.loaded != c.byDefault || !c.sentAt.IsZero())
}

// noteRequest assumes at once that the request's context is the loaded one, so that the requests
// which follow share its load.
func (c *modelContext) noteRequest(numCtx int64, now time.Time) {
	c.usedAt = now
	isCertain := numCtx == c.loadedFor && (!c.sentAt.IsZero() || c.loaded > 0 && (numCtx > 0 || c.isConfirmed))
	if isCertain || c.isSoft {
		return
	}
	c.loaded = c.tokensFor(numCtx)
	c.loadedFor = numCtx
	c.sentAt = now
	c.answeredAt = time.Time{}
}

// noteAnswer reports whether the engine has just shown that it has loaded what noteRequest has
// assumed.
func (c *modelContext) noteAnswer(numCtx int64, now time.Time) bool {
	if c.sentAt.IsZero() || !c.answeredAt.IsZero() || numCtx != c.loadedFor {
		return false
	}
	c.answeredAt = now
	return true
}

// applyReading records what the engine reported at the given time. isAskedFor says that clients set
// num_ctx to the loaded value.
func (c *modelContext) applyReading(reading dialect.ModelContext, at time.Time, isAskedFor bool) {
	c.isSoft = reading.IsSoft
	if reading.Longest > 0 || reading.Loaded > c.longest {
		c.longest = reading.Longest
	}
	showsOwnRequest := !c.answeredAt.IsZero() && !at.Before(c.answeredAt)
	if !showsOwnRequest && !c.sentAt.IsZero() && at.Sub(c.sentAt) < maxLoadTime {
		return
	}
	switch {
	case reading.Loaded == 0: // the default outlasts the load
	case showsOwnRequest && c.loadedFor > 0:
		// Older versions don't list the model's own limit.
		if c.longest == 0 && reading.Loaded < c.loadedFor {
			c.longest = reading.Loaded
		}
	case showsOwnRequest && !(isAskedFor && c.isConfirmed && reading.Loaded != c.byDefault):
		c.byDefault = reading.Loaded
		c.isConfirmed = true
	case reading.Loaded != c.loaded:
		c.noteForeignLoad(reading.Loaded, isAskedFor)
		c.usedAt = at
	}
	c.loaded = reading.Loaded
	c.sentAt, c.answeredAt = time.Time{}, time.Time{}
}

// noteForeignLoad records a load that another node has caused, or a client that bypasses the
// gateway.
func (c *modelContext) noteForeignLoad(tokens int64, isAskedFor bool) {
	if isAskedFor && tokens != c.byDefault {
		c.loadedFor = tokens
		c.byDefault = cmp.Or(c.byDefault, tokens)
		return
	}
	c.loadedFor = 0
	c.isConfirmed = c.isConfirmed && tokens == c.byDefault
	c.byDefault = tokens
}

// RequestedContexts has the latest 16 different values of num_ctx in this node's requests. It is
// safe for concurrent use.
type RequestedContexts struct {
	values [16]atomic.Int64
	count  atomic.Uint64
}

// Add records the num_ctx of a request. It ignores 0.
func (a *RequestedContexts) Add(numCtx int64) {
	if numCtx > 0 && !a.has(numCtx) {
		a.values[a.count.Add(1)%uint64(len(a.values))].Store(numCtx)
	}
}

func (a *RequestedContexts) has(tokens int64) bool {
	for i := range a.values {
		if a.values[i].Load() == tokens {
			return true
		}
	}
	return false
}
