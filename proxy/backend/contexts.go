package backend

import (
	"cmp"
	"maps"
	"sync/atomic"
	"time"

	"kvca/proxy/backend/dialect"
)

// Context is what a request would find at a backend.
type Context struct {
	// Tokens is the length of prompt and answer that the engine takes; 0 if unknown.
	Tokens int64
	// Cuts says that the engine shortens a longer prompt and answers it, where others refuse it.
	Cuts bool
	// IsAssumed says that the engine has yet to show Tokens for this request. It may have restarted with another default since it did.
	IsAssumed bool
	// Reloads says that the engine would load the model again, if it has it in memory.
	Reloads bool
	// UsedAt is when this node has last sent a request for the loaded context, or has found it newly loaded.
	UsedAt time.Time
}

// maxLoadTime is for how long a request without an answer is taken to load its model. Until then, readings may show the load before.
const maxLoadTime = time.Minute

// modelContext is what is known of one model's context at an engine that loads models on demand. Lengths are tokens, and 0 is unknown.
//
// Ollama has one context for each load of a model. A request may ask for it by num_ctx, and another value than the loaded one makes
// Ollama load the model again. A request without num_ctx gets the server's default, which Ollama does not tell: it only tells what is
// loaded.
//
// Say a server shows 4,096 tokens, which is taken for its default. A request with num_ctx 32,768 goes there, and the server then shows
// 32,768. The default is still 4,096, so a request without num_ctx would cause a load, and get no more than that.
type modelContext struct {
	// loaded is the context in memory, and loadedFor the num_ctx that has led to it, 0 for none.
	loaded, loadedFor int64
	// byDefault is the context of a request without num_ctx. It is a guess until such a request of this node has confirmed it.
	byDefault   int64
	isConfirmed bool
	// longest is the most that the model takes, whatever a request asks for.
	longest int64
	isSoft  bool // see dialect.ModelContext

	// sentAt is when this node has sent a request whose effect no reading has shown yet, and answeredAt when its answer began.
	sentAt, answeredAt time.Time
	usedAt             time.Time // see Context.UsedAt
}

// tokensFor returns the context of a request with that num_ctx.
func (c *modelContext) tokensFor(numCtx int64) int64 {
	tokens := cmp.Or(numCtx, c.byDefault, c.longest)
	return min(tokens, cmp.Or(c.longest, tokens))
}

// reloadsFor reports whether a request with that num_ctx needs another context than the loaded one.
func (c *modelContext) reloadsFor(numCtx int64) bool {
	isKnown := numCtx > 0 || c.isConfirmed
	return numCtx != c.loadedFor && !(isKnown && c.tokensFor(numCtx) == c.loaded)
}

// isAssumedFor returns Context.IsAssumed.
func (c *modelContext) isAssumedFor(numCtx int64) bool {
	return numCtx == 0 && (!c.isConfirmed || c.loaded != c.byDefault || !c.sentAt.IsZero())
}

// noteRequest takes the request's context for the loaded one at once, so that the requests which follow share its load.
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

// noteAnswer reports whether the engine has just shown that it has loaded what noteRequest has assumed.
func (c *modelContext) noteAnswer(numCtx int64, now time.Time) bool {
	if c.sentAt.IsZero() || !c.answeredAt.IsZero() || numCtx != c.loadedFor {
		return false
	}
	c.answeredAt = now
	return true
}

// applyReading takes what the engine told when it was asked at a time. isAskedFor says that clients set num_ctx to the loaded value.
func (c *modelContext) applyReading(told dialect.ModelContext, at time.Time, isAskedFor bool) {
	c.isSoft = told.IsSoft
	if told.Longest > 0 || told.Loaded > c.longest {
		c.longest = told.Longest
	}
	showsOwnRequest := !c.answeredAt.IsZero() && !at.Before(c.answeredAt)
	if !showsOwnRequest && !c.sentAt.IsZero() && at.Sub(c.sentAt) < maxLoadTime {
		return
	}
	switch {
	case told.Loaded == 0: // the default outlasts the load
	case showsOwnRequest && c.loadedFor > 0:
		if c.longest == 0 && told.Loaded < c.loadedFor { // older versions don't list the model's own limit
			c.longest = told.Loaded
		}
	case showsOwnRequest && !(isAskedFor && c.isConfirmed && told.Loaded != c.byDefault):
		c.byDefault = told.Loaded
		c.isConfirmed = true
	case told.Loaded != c.loaded:
		c.noteForeignLoad(told.Loaded, isAskedFor)
		c.usedAt = at
	}
	c.loaded = told.Loaded
	c.sentAt, c.answeredAt = time.Time{}, time.Time{}
}

// noteForeignLoad takes a load that another node has caused, or a client that bypasses the gateway.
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

// askedContexts has the latest 16 different values of num_ctx in this node's requests. It is safe for concurrent use.
type askedContexts struct {
	values [16]atomic.Int64
	count  atomic.Uint64
}

func (a *askedContexts) add(numCtx int64) {
	if numCtx > 0 && !a.has(numCtx) {
		a.values[a.count.Add(1)%uint64(len(a.values))].Store(numCtx)
	}
}

func (a *askedContexts) has(tokens int64) bool {
	for i := range a.values {
		if a.values[i].Load() == tokens {
			return true
		}
	}
	return false
}

// MayCutPrompts is false until an engine of the pool is known to cut long prompts.
func (p *Pool) MayCutPrompts() bool { return p.hadCuttingEngine.Load() }

// setContexts records what the engine's properties, which were asked for at a time, say of its contexts. It forgets the models that
// they don't name.
func (b *Backend) setContexts(p *dialect.Properties, at time.Time) {
	if p.CutsPrompts {
		b.pool.hadCuttingEngine.Store(true)
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	contexts := make(map[string]*modelContext, len(p.Contexts))
	for model, told := range p.Contexts {
		contexts[model] = cmp.Or(b.engine.contexts[model], new(modelContext))
		contexts[model].applyReading(told, at, b.pool.askedContexts.has(told.Loaded))
	}
	b.engine.contexts = contexts
	b.engine.cutsPrompts = p.CutsPrompts
	b.engine.maxTokens = p.MaxTokens
}

// contextOf returns nil unless the engine tells the contexts of its loaded models. A configured name may lack Ollama's tag. b.mu is held.
func (e *engineState) contextOf(model string) *modelContext {
	if c := e.contexts[model]; c != nil || len(e.contexts) == 0 {
		return c
	}
	return e.contexts[model+dialect.DefaultTag]
}

// numCtxAtEngine is 0 for an engine that ignores num_ctx.
func (b *Backend) numCtxAtEngine(numCtx int64) int64 {
	if !b.Dialect().TakesNumCtx {
		return 0
	}
	return numCtx
}

// ContextFor returns what a request for a model would find. numCtx is the context that it asks Ollama for, 0 for none.
func (b *Backend) ContextFor(model string, numCtx int64) Context {
	listed, numCtx := b.ContextLength(model), b.numCtxAtEngine(numCtx)
	b.mu.Lock()
	defer b.mu.Unlock()
	c := b.engine.contextOf(model)
	switch {
	case c == nil:
		return Context{Tokens: cmp.Or(numCtx, listed), Cuts: b.engine.cutsPrompts}
	case c.isSoft:
		return Context{Tokens: cmp.Or(c.longest, listed)}
	}
	return Context{
		Tokens: cmp.Or(c.tokensFor(numCtx), listed), Cuts: b.engine.cutsPrompts,
		IsAssumed: c.isAssumedFor(numCtx), Reloads: c.reloadsFor(numCtx), UsedAt: c.usedAt,
	}
}

// ReportContextAsked tells that a request which runs the model is being sent. numCtx is as for ContextFor.
func (b *Backend) ReportContextAsked(model string, numCtx int64) {
	numCtx = b.numCtxAtEngine(numCtx)
	b.pool.askedContexts.add(numCtx)
	b.mu.Lock()
	defer b.mu.Unlock()
	if c := b.engine.contextOf(model); c != nil {
		c.noteRequest(numCtx, time.Now())
	}
}

// ReportContextLoaded tells that the answer to such a request has begun. If the request may have changed the context, that is read at once.
func (b *Backend) ReportContextLoaded(model string, numCtx int64) {
	numCtx = b.numCtxAtEngine(numCtx)
	b.mu.Lock()
	c := b.engine.contextOf(model)
	hasChanged := c != nil && c.noteAnswer(numCtx, time.Now())
	b.mu.Unlock()
	if hasChanged {
		b.relist.Store(true)
		b.probeNow()
	}
}

// ReadLoadedContext is ReportContextLoaded for a request without num_ctx, and waits for the reading for a second at most.
func (b *Backend) ReadLoadedContext(model string) {
	b.ReportContextLoaded(model, 0)
	ReadModels([]*Backend{b})
}

// ContextLength returns how many tokens of prompt and answer the engine takes for a model, or 0 if it tells no length. An adapter has
// that of its base.
func (b *Backend) ContextLength(model string) int64 {
	b.mu.Lock()
	cards, most := b.engine.cards, b.engine.maxTokens
	b.mu.Unlock()
	listed := listedContext(cards, model)
	if most > 0 && (listed == 0 || most+1 < listed) { // older versions of SGLang leave one token of the context unused
		return most
	}
	return listed
}

func listedContext(cards []dialect.ModelCard, model string) int64 {
	if len(cards) == 1 { // a configured name may differ from the engine's own
		return cards[0].ContextLength()
	}
	card := findCard(cards, model)
	return cmp.Or(card.ContextLength(), findCard(cards, card.Parent).ContextLength())
}

// ShortContextTime is how long a refusal for length is remembered. The engine may restart with a longer context.
const ShortContextTime = 10 * time.Minute

// refusedLength is the shortest request that an engine has lately refused for its length.
type refusedLength struct {
	bytes int64
	at    time.Time
}

// ReportRefusedLength takes a refusal for length of a request that has so many bytes. It stands in for a context that the engine
// does not tell.
func (b *Backend) ReportRefusedLength(model string, bytes int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	refused := b.engine.refusedLengths
	maps.DeleteFunc(refused, func(_ string, r refusedLength) bool { return time.Since(r.at) >= ShortContextTime })
	if refused == nil {
		refused = make(map[string]refusedLength)
		b.engine.refusedLengths = refused
	}
	if before, isKnown := refused[model]; isKnown && bytes <= before.bytes || !isKnown && len(refused) < maxModels {
		refused[model] = refusedLength{bytes, time.Now()}
	}
}

// HasRefusedLength reports whether the engine has lately refused a request for its length that had at most so many bytes.
func (b *Backend) HasRefusedLength(model string, bytes int64) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	r, isKnown := b.engine.refusedLengths[model]
	return isKnown && r.bytes <= bytes && time.Since(r.at) < ShortContextTime
}
