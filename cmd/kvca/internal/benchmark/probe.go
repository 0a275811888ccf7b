package benchmark

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"kvca/bench/load"
	"kvca/bench/trace"
	"kvca/cmd/kvca/internal/plan"
)

// The lengths of the check's requests.
const (
	shortPromptTokens   = 16
	firstPromptTokens   = 512
	longestPromptTokens = 8192
	probeAnswerTokens   = 33
)

// EngineCheck is what the check found of one engine.
type EngineCheck struct {
	ID string `json:"id"`
	Facts
	// PrefillSpeed and DecodeSpeed are tokens a second, for one request.
	PrefillSpeed float64 `json:"prefill_tokens_per_s"`
	DecodeSpeed  float64 `json:"decode_tokens_per_s"`
	// BatchSpeeds are those of several requests at once on each rank. Only one engine is asked for them.
	BatchSpeeds plan.BatchSpeeds `json:"batch_speeds,omitempty"`
	// RepeatHits says that a repeated prompt came from the cache, by the evidence of HitsFrom.
	RepeatHits bool     `json:"repeat_hits"`
	HitsFrom   string   `json:"hits_from"`
	Notes      []string `json:"notes,omitempty"`

	bytesPerToken        float64
	overhead, sharedStep time.Duration // as in fleet
}

// Where hits are read from.
const (
	fromCounters = "counters"
	fromAnswers  = "answers"
	fromTiming   = "timing"
)

// prober checks one engine.
type prober struct {
	engine *Engine
	client *load.SessionClient
	result EngineCheck
	// enough is the time of a prefill that is long enough to measure, and of the wait for counters.
	enough time.Duration

	// long is the longest prompt that was sent. Its first token took prefill longer than overhead.
	long              load.Turn
	overhead, prefill time.Duration
}

func (b *Benchmark) probe(ctx context.Context, e *Engine) (EngineCheck, error) {
	p := prober{
		engine: e, client: b.newClient(e.Endpoint), result: EngineCheck{ID: e.Name, Facts: e.Facts},
		enough: min(cmp.Or(b.Duration, defaultDuration)/200, time.Second),
	}
	if err := p.measureSpeeds(ctx); err != nil {
		return EngineCheck{}, err
	}
	if err := p.checkCache(ctx); err != nil {
		return EngineCheck{}, err
	}
	p.client = b.newClient(e.Endpoint) // without the cache salt
	err := p.measureSharedStep(ctx)
	return p.result, err
}

// probeTurn returns a new prompt of about so many tokens.
func probeTurn(promptTokens, answerTokens int) load.Turn {
	half := func() []load.Piece {
		return []load.Piece{{Seed: rand.Uint64(), Bytes: promptTokens * trace.BytesPerToken / 2}}
	}
	return load.Turn{System: half(), User: half(), AnswerTokens: answerTokens}
}

// measureSpeeds times a short prompt with an answer, and then ever longer prompts.
func (p *prober) measureSpeeds(ctx context.Context) error {
	short := p.client.Ask(ctx, probeTurn(shortPromptTokens, probeAnswerTokens))
	if short.Err != nil {
		return short.Err
	}
	p.overhead = short.Answer.TTFT
	decoding := max(short.Elapsed-p.overhead, short.Elapsed/4, time.Microsecond) // a proxy may buffer the stream
	p.result.DecodeSpeed = float64(max(short.Answer.Output-1, 1)) / decoding.Seconds()

	longest := max(min(longestPromptTokens, p.engine.usableContext()/2), 2*shortPromptTokens)
	for tokens := min(firstPromptTokens, longest); ; tokens = min(4*tokens, longest) {
		p.long = probeTurn(tokens, 1)
		long := p.client.Ask(ctx, p.long)
		if long.Err != nil {
			return long.Err
		}
		if tokens == longest || long.Elapsed > p.enough {
			return p.notePrefill(short, long, tokens)
		}
	}
}

func (p *prober) notePrefill(short, long load.Outcome, plannedTokens int) error {
	tokens := float64(long.Answer.Prompt - short.Answer.Prompt)
	if tokens <= 0 {
		return errors.New("its answers count no more prompt_tokens for a long prompt than for a short one")
	}
	p.overhead = min(p.overhead, long.Answer.TTFT/2) // the short prompt may have been held up
	p.result.overhead = p.overhead
	p.prefill = max(long.Answer.TTFT-p.overhead, time.Microsecond)
	p.result.PrefillSpeed = tokens / p.prefill.Seconds()
	p.result.bytesPerToken = min(float64((plannedTokens-shortPromptTokens)*trace.BytesPerToken)/tokens, 2*trace.BytesPerToken)
	return nil
}

// measureSharedStep times a few short requests at once. A GPU takes no longer for them than for one, but a CPU does.
func (p *prober) measureSharedStep(ctx context.Context) error {
	began := time.Now()
	var requests errgroup.Group
	for range min(cmp.Or(p.engine.Slots, minEngineSessions), minEngineSessions) {
		requests.Go(func() error { return p.client.Ask(ctx, probeTurn(shortPromptTokens, probeAnswerTokens)).Err })
	}
	err := requests.Wait()
	p.result.sharedStep = max((time.Since(began)-p.overhead)/probeAnswerTokens, seconds(1/p.result.DecodeSpeed))
	return err
}

// checkCache repeats the long prompt, and then sends it as another tenant would.
func (p *prober) checkCache(ctx context.Context) (err error) {
	e, r := p.engine, &p.result
	// An engine may pass through all its ranks or slots before it comes back to the first.
	for tries := min(max(e.Ranks, e.Slots, 2), 8); tries > 0 && !r.RepeatHits; tries-- {
		if r.RepeatHits, r.HitsFrom, err = p.repeat(ctx); err != nil {
			return err
		}
	}
	r.note(!e.readSettled(ctx, 0).HasMetrics, e.MetricsNote)
	if !r.RepeatHits {
		r.note(true, strings.TrimSpace("A repeated prompt missed its cache, so KVCA can only balance its load. "+e.CachingAdvice))
		return nil
	}
	r.note(r.HitsFrom != fromAnswers, e.CachedTokensNote)
	p.client.Members += `"cache_salt":"kvca-bench",`
	hit, from, err := p.repeat(ctx)
	r.note(hit && from != fromTiming, "It ignores cache_salt. That matters only if you give tenants cache salts, to keep their prompts apart.")
	if statusOf(err) != 0 {
		r.note(true, "It refuses a request with cache_salt, so tenants can't have cache salts.")
		return nil
	}
	return err
}

// repeat sends the long prompt again, and reports whether over half of it was cached.
func (p *prober) repeat(ctx context.Context) (hit bool, from string, err error) {
	before := p.engine.readSettled(ctx, p.enough)
	o := p.client.Ask(ctx, p.long)
	if o.Err != nil {
		return false, "", o.Err
	}
	if o.Answer.HasCached {
		return 2*o.Answer.Cached > o.Answer.Prompt, fromAnswers, nil
	}
	counted, ok := countedBetween(before, p.engine.readSettled(ctx, p.enough))
	if ok && counted.Queries > 0 && counted.Queries < 1.2*float64(o.Answer.Prompt) { // more are other clients'
		return 2*counted.Hits > counted.Queries, fromCounters, nil
	}
	return o.Answer.TTFT < p.overhead+p.prefill/2, fromTiming, nil
}

func (c *EngineCheck) note(applies bool, text string) {
	if applies {
		c.Notes = append(c.Notes, text)
	}
}

// assumedContextTokens is for an engine that tells neither its context nor its cache. It is Ollama's default.
const assumedContextTokens = 4096

// usableContext returns the tokens that one request may have with its answer. An engine with a few slots, such as
// llama.cpp, may fail requests that outgrow its cache together.
func (f *Facts) usableContext() int {
	const fewSlots = 8
	tokens := cmp.Or(f.ContextTokens, f.CacheTokens/cmp.Or(min(f.Slots, fewSlots), 4), assumedContextTokens)
	if f.CacheTokens > 0 && f.Slots > 0 && f.Slots <= fewSlots {
		return min(tokens, f.CacheTokens/f.Slots)
	}
	return tokens
}
