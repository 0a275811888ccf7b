package backend

import (
	"time"

	"kvca/proxy/backend/dialect"
	"kvca/proxy/backend/reported"
)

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
	b.engine.contexts.ApplyProperties(p, at, &b.pool.requestedContexts)
}

// numCtxAtEngine is 0 for an engine that ignores num_ctx.
func (b *Backend) numCtxAtEngine(numCtx int64) int64 {
	if !b.Dialect().TakesNumCtx {
		return 0
	}
	return numCtx
}

// ContextFor returns what a request for a model would find. numCtx is the context that it asks Ollama for, 0 for none.
func (b *Backend) ContextFor(model string, numCtx int64) reported.Context {
	numCtx = b.numCtxAtEngine(numCtx)
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.engine.contexts.ForRequest(b.engine.models.Cards(), model, numCtx)
}

// ReportContextAsked tells that a request which runs the model is being sent. numCtx is as for ContextFor.
func (b *Backend) ReportContextAsked(model string, numCtx int64) {
	numCtx = b.numCtxAtEngine(numCtx)
	b.pool.requestedContexts.Add(numCtx)
	b.mu.Lock()
	defer b.mu.Unlock()
	b.engine.contexts.RecordRequest(model, numCtx, time.Now())
}

// ReportContextLoaded tells that the answer to such a request has begun. If the request may have changed the context, that is read at once.
func (b *Backend) ReportContextLoaded(model string, numCtx int64) {
	numCtx = b.numCtxAtEngine(numCtx)
	b.mu.Lock()
	hasChanged := b.engine.contexts.RecordResponse(model, numCtx, time.Now())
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
	defer b.mu.Unlock()
	return b.engine.contexts.Length(b.engine.models.Cards(), model)
}

// ReportRefusedLength takes a refusal for length of a request that has so many bytes. It stands in for a context that the engine
// does not tell.
func (b *Backend) ReportRefusedLength(model string, bytes int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.engine.contexts.RecordRejection(model, bytes, time.Now())
}

// HasRefusedLength reports whether the engine has lately refused a request for its length that had at most so many bytes.
func (b *Backend) HasRefusedLength(model string, bytes int64) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.engine.contexts.HasRejected(model, bytes, time.Now())
}
