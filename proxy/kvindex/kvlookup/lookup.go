package kvlookup

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/backend/bodyfilter"
	"kvca/proxy/kvindex/tokens"
	"kvca/router/fleet"
	"kvca/router/query"
	"kvca/router/ticket"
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
	Body     bodyfilter.Text // as backends get it
	Parsed   *cbr.Request
	Hasher   *chain.Hasher    // has hashed the body
	Backends []*fleet.Backend // the candidates
	DryRun   bool             // only an explanation: no fallback is counted
}

// Query is one request's lookup, kept until the engine has responded. It belongs to one goroutine.
// Its methods do nothing on nil.
type Query struct {
	client  *Client
	request tokens.Request
	tokens  tokens.Answer
	held    kvindex.Result
	answer  query.IndexAnswer // Held is nil if the index could not answer
	// hasChoices says that the request asks for several responses.
	hasChoices bool

	// These describe the last attempt:
	backend *backend.Backend
	ranks   []kvindex.RankMatch // of the backend; empty if it has one
}

// Lookup sets route.Index to what each backend holds of the prompt, or route.Fallback to why that
// is unknown. It waits for the prompt's tokens no longer than their budget. It returns nil if the
// index covers none of the backends; otherwise route.Index is valid until the query is closed.
func (c *Client) Lookup(ctx context.Context, p Prompt, route *query.Request) (q *Query) {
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
func covered(backends []*fleet.Backend) bool {
	return slices.ContainsFunc(backends, (*fleet.Backend).Precise)
}

// run fills the query's result, or returns why it can't.
func (q *Query) run(ctx context.Context, p *Prompt) (fallback string) {
	c := q.client
	switch {
	case p.Parsed.PrivateKey:
		return privateKey
	case !slices.ContainsFunc(p.Backends, func(b *fleet.Backend) bool { return b.Precise() && c.cfg.Index.HasLiveSource(b.Number) }):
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
	q.request.Body = bodyfilter.Text{}
	c.metrics.tokens.Observe((c.cfg.Now() - began).Seconds())
	if failure != nil {
		return failure.Reason
	}
	c.metrics.sources.WithLabelValues(found.Source).Inc()
	q.tokens, began = found, c.cfg.Now()
	c.cfg.Index.Lookup(&q.tokens.Prompt, &q.held)
	c.metrics.lookup.Observe((c.cfg.Now() - began).Seconds())
	q.answer = query.IndexAnswer{Held: &q.held, Tokens: len(found.Prompt.Tokens), Whole: found.Exact && !found.Several}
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
		if b := pool.Of(facts); b != nil && facts.Standing() == fleet.Available {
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
		clear(q.request.Engines)
		q.tokens, q.answer, q.backend = tokens.Answer{}, query.IndexAnswer{}, nil
		q.client.queries.Put(q)
	}
}

// SetBackend notes that b computes the prompt.
func (q *Query) SetBackend(b *backend.Backend) {
	if q == nil || q.answer.Held == nil {
		return
	}
	q.backend, q.ranks = b, q.held.AppendRanks(q.ranks[:0], b.Facts().Number)
}

const (
	novelTokens  = 512 // so many new tokens fill a block of any engine
	minTolerance = 16  // in tokens, for an engine whose block size is not known yet
)

// Observe compares the ticket's prediction with the tokens that the engine reported, and corrects
// the index. cached is negative if the engine did not report it.
func (q *Query) Observe(ticket *ticket.Ticket, promptTokens, cached int64) {
	if q == nil {
		return
	}
	if expect := q.client.cfg.Expect; expect != nil && promptTokens-max(cached, 0) >= novelTokens && ticket.Backend.Precise() {
		expect(ticket.Backend)
	}
	predicted, ok := ticket.Predicted()
	switch length := int64(q.answer.Tokens); {
	case !ok, q.tokens.Several: // the engine reports the sum over several prompts
	case q.hasChoices: // SGLang caches the prompt first, and reports the hits of its own choices
	case promptTokens != length:
		q.noteMiscount(promptTokens, length)
	case cached >= 0:
		q.compare(ticket, predicted, cached)
	}
}

// noteMiscount blames a wrong number of tokens on the local tokenizer if that has found them, and
// otherwise on the index.
func (q *Query) noteMiscount(counted, lookedUp int64) {
	c := q.client
	c.metrics.lengths.Inc()
	switch isLocal, problem := c.cfg.Prompts.ReportMiscount(q.request.Model, &q.tokens, counted); {
	case problem != "":
		c.cfg.Logger.Warn("the tokenizer's directory does not match the engine and is not used", "model", q.request.Model, "problem", problem)
	case !isLocal:
		q.recordAccuracy(true, "the engine's prompt token count differs from the gateway's", "counted", counted, "looked_up", lookedUp)
	}
}

// compare checks a prediction of cached tokens. A difference of one block does not count against
// the index: the block may have come or gone while the request waited.
func (q *Query) compare(ticket *ticket.Ticket, predicted, cached int64) {
	c, b := q.client, ticket.Backend
	m, live := q.held.Of(b.Number)
	engine := q.backend.Reported()
	severalRanks, alignment := engine.Ranks(time.Now()).Count > 1, engine.Load.HitAlignment
	if rank, chosen := ticket.Rank(); chosen {
		m.Rank = rank.Reported
	} else if !live || severalRanks || len(q.ranks) > 0 {
		return // the index does not know the cache that served it
	}
	if alignment > 0 {
		predicted -= predicted % int64(alignment)
	}
	c.metrics.predicted.WithLabelValues(b.ID).Add(float64(predicted))
	c.metrics.reported.WithLabelValues(b.ID).Add(float64(cached))
	block, one := int64(max(m.BlockSize, alignment, minTolerance)), Predictions{Predicted: predicted, Reported: cached}
	// A short hit need not mean an eviction: with linear attention or sliding windows, a hit can
	// end only at a checkpoint.
	isShort := cached < b.LongestHit(predicted)
	mayLackCheckpoint := b.Described().Layout.Checkpoints && !m.Checkpoints
	switch {
	case isShort && !mayLackCheckpoint && cached+block <= predicted:
		// The event of the eviction was lost, or came after the lookup.
		c.cfg.Index.ForgetStale(&q.held, b.Number, m.Rank, &q.tokens.Prompt, int(cached))
		c.metrics.wrong.WithLabelValues(b.ID, "less").Inc()
		one.Less = 1
	case predicted+block <= cached:
		c.metrics.wrong.WithLabelValues(b.ID, "more").Inc()
		one.More = 1
	}
	c.predictions.add(b.ID, one)
	if isShort && mayLackCheckpoint {
		return // the engine reports no checkpoints, so this was an upper bound
	}
	q.recordAccuracy(max(predicted-cached, cached-predicted) > block, "cached tokens reported by engines differ from the index's prediction",
		"backend", b.ID, "predicted", predicted, "reported", cached)
}

// recordAccuracy counts one prediction, and warns if the index is no longer used for the model.
func (q *Query) recordAccuracy(wrong bool, why string, attrs ...any) {
	c, model := q.client, q.request.Model
	if ban := c.accuracy.record(model, wrong, c.cfg.Now()); ban > 0 {
		c.metrics.distrusted.Inc()
		c.cfg.Logger.Warn("the KV index is wrong about a model: routing by the block map for a while",
			append([]any{"model", model, "why", why, "for", ban.Round(time.Second)}, attrs...)...)
	}
}

// Predictions sums up how well the index predicted one backend's cache. Scripts rely on its field
// names.
type Predictions struct {
	// Predicted and Reported are cached tokens, summed over the responses that report them.
	Predicted int64 `json:"predicted"`
	Reported  int64 `json:"reported"`
	// Answers counts those. In Less and More of them the engine was off by a block or more.
	Answers uint64 `json:"answers"`
	Less    uint64 `json:"less"`
	More    uint64 `json:"more"`
}

// predictionStats has the predictions of each backend since the process started.
type predictionStats struct {
	mu        sync.Mutex
	byBackend map[string]Predictions
}

func (r *predictionStats) add(backend string, one Predictions) {
	r.mu.Lock()
	defer r.mu.Unlock()
	p := r.byBackend[backend]
	r.byBackend[backend] = Predictions{p.Predicted + one.Predicted, p.Reported + one.Reported, p.Answers + 1, p.Less + one.Less, p.More + one.More}
}

// Predictions returns the sums of those backends that have any, by ID.
func (c *Client) Predictions(backends []*fleet.Backend) map[string]Predictions {
	c.predictions.mu.Lock()
	defer c.predictions.mu.Unlock()
	list := make(map[string]Predictions)
	for _, b := range backends {
		if p, ok := c.predictions.byBackend[b.ID]; ok {
			list[b.ID] = p
		}
	}
	return list
}
