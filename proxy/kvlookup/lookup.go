package kvlookup

import (
	"cmp"
	"context"
	"slices"

	"kvca/proxy/backend"
	"kvca/proxy/engine/tokens"
	"kvca/router"
	"kvca/state/cbr"
	"kvca/state/chain"
	"kvca/state/kvindex"
)

// Why the index was not asked. With the reasons for missing tokens they form a closed set.
const (
	noSource   = "no_source"   // no engine of the model is sending events
	privateKey = "private_key" // the engine separates caches by a value that its events omit
	distrusted = "distrusted"  // too many of the model's recent predictions were wrong
)

// Prompt is a request to look up. Lookup keeps none of it.
type Prompt struct {
	Path     string
	Endpoint cbr.Endpoint
	Body     []byte // as backends get it
	Parsed   *cbr.Request
	Hasher   *chain.Hasher     // has hashed the body
	Backends []*router.Backend // the candidates
	DryRun   bool              // only an explanation: no fallback is counted
}

// Query is one request's lookup, kept until the engine has answered. It belongs to one goroutine.
// Its methods do nothing on nil.
type Query struct {
	client  *Client
	request tokens.Request
	tokens  tokens.Answer
	held    kvindex.Result
	answer  router.IndexAnswer // Held is nil if the index could not answer
	// hasChoices says that the request asks for several answers.
	hasChoices bool

	// Of the last attempt:
	backend *backend.Backend
	ranks   []kvindex.RankMatch // of the backend; empty if it has one
	rank    kvindex.RankMatch   // that the request was sent to, if hasRank
	hasRank bool
}

// Lookup sets route.Index to what each backend holds of the prompt, or route.Fallback to why that
// is unknown. It waits for the prompt's tokens no longer than their budget. It returns nil if the
// index covers none of the backends; otherwise route.Index is valid until the query is closed.
func (c *Client) Lookup(ctx context.Context, p Prompt, route *router.Request) (q *Query) {
	if model := p.Parsed.Model; covered(p.Backends) {
		c.coverage.markCovered(model, c.cfg.Now())
		q = c.queries.Get().(*Query)
		route.LoadOnly = c.cfg.LoadOnly[model] || c.cfg.LoadOnly[""]
		if route.Fallback = q.run(ctx, &p); route.Fallback == "" {
			route.Index = &q.answer
		}
	} else if c.coverage.recentlyCovered(model, c.cfg.Now()) { // its sources are gone
		route.Fallback = noSource
	}
	if route.Fallback != "" && !p.DryRun {
		c.metrics.fallbacks.WithLabelValues(route.Fallback).Inc()
	}
	return q
}

// covered reports whether the index covers any of the backends.
func covered(backends []*router.Backend) bool {
	return slices.ContainsFunc(backends, (*router.Backend).Precise)
}

// run fills the query's answer, or returns why it can't.
func (q *Query) run(ctx context.Context, p *Prompt) (fallback string) {
	c := q.client
	switch {
	case p.Parsed.PrivateKey:
		return privateKey
	case !slices.ContainsFunc(p.Backends, func(b *router.Backend) bool { return b.Precise() && c.cfg.Index.HasLiveSource(b.Slot) }):
		return noSource
	case p.Parsed.PreviousResponseID != "", p.Path != p.Endpoint.String():
		return tokens.UnsupportedEndpoint // the body is not the prompt that the engine computes
	case !c.accuracy.trusted(p.Parsed.Model, c.cfg.Now()):
		return distrusted
	}
	began := c.cfg.Now()
	q.setRequest(p)
	q.hasChoices = p.Parsed.Choices > 1
	found, failure := c.cfg.Prompts.Tokens(ctx, &q.request)
	q.request.Body = nil
	c.metrics.tokens.Observe((c.cfg.Now() - began).Seconds())
	if failure != nil {
		return failure.Reason
	}
	c.metrics.sources.WithLabelValues(found.Source).Inc()
	q.tokens, began = found, c.cfg.Now()
	c.cfg.Index.Lookup(&q.tokens.Prompt, &q.held)
	c.metrics.lookup.Observe((c.cfg.Now() - began).Seconds())
	q.answer = router.IndexAnswer{Held: &q.held, Tokens: len(found.Prompt.Tokens), Whole: found.Exact && !found.Several}
	return ""
}

// setRequest describes the prompt for the token service, reusing the slices of the last request.
func (q *Query) setRequest(p *Prompt) {
	pool, r := q.client.cfg.Pool, &q.request
	*r = tokens.Request{
		Endpoint: p.Endpoint, Body: p.Body, Model: p.Parsed.Model, LoRA: pool.Adapter(p.Parsed.Model), Salt: p.Parsed.CacheSalt,
		Key: p.Hasher.Sum(), Bytes: p.Parsed.Bytes, Earlier: r.Earlier[:0], Engines: r.Engines[:0],
	}
	for _, facts := range p.Backends {
		if b := pool.Of(facts); b != nil && facts.Standing() == router.Available {
			r.Engines = append(r.Engines, b)
		}
	}
	// The previous turn may have ended with one of the last messages.
	for _, end := range slices.Backward(p.Hasher.Ends()) {
		r.LastMessage = cmp.Or(r.LastMessage, end.Hash)
		if end.Hash != r.Key {
			r.Earlier = append(r.Earlier, end.Hash)
		}
	}
}

// Close releases the query, which must not be used afterwards.
func (q *Query) Close() {
	if q != nil {
		q.releaseRank()
		clear(q.request.Engines)
		q.tokens, q.answer, q.backend = tokens.Answer{}, router.IndexAnswer{}, nil
		q.client.queries.Put(q)
	}
}
