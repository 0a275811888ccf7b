package benchmark

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"kvca/bench/sim/load"
	"kvca/bench/sim/plan"
	"kvca/bench/sim/trace"
	"kvca/internal/quantile"
)

// EngineCheck is the result of checking one engine.
type EngineCheck struct {
	ID string `json:"id"`
	Facts
	// PrefillSpeed and DecodeSpeed are tokens a second, for one request.
	PrefillSpeed float64 `json:"prefill_tokens_per_s"`
	DecodeSpeed  float64 `json:"decode_tokens_per_s"`
	// BatchSpeeds are the speeds of several requests at once on each rank. Only one engine is
	// measured.
	BatchSpeeds plan.BatchSpeeds `json:"batch_speeds,omitempty"`
	// RepeatHits means that a repeated prompt hit the cache. HitsFrom is the source of that
	// information.
	RepeatHits bool     `json:"repeat_hits"`
	HitsFrom   string   `json:"hits_from"`
	Notes      []string `json:"notes,omitempty"`

	bytesPerToken        float64
	overhead, sharedStep time.Duration // as in fleet
}

// The lengths of the check's requests.
const (
	shortPromptTokens   = 16
	firstPromptTokens   = 512
	longestPromptTokens = 8192
	probeAnswerTokens   = 33
	// leastPromptBlocks lets most of a repeated prompt hit, although hits consist of whole blocks.
	leastPromptBlocks = 4
)

// These are the possible sources of information on cache hits.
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
	// enough is the prefill time that is long enough to measure, and also the time to wait for
	// counters.
	enough time.Duration

	// long is the longest prompt that was sent. Its TTFT was overhead plus prefill.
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

// probeTurn returns a new prompt of about promptTokens tokens.
func probeTurn(promptTokens, answerTokens int) load.Turn {
	half := func() []load.Piece {
		return []load.Piece{{Seed: rand.Uint64(), Bytes: promptTokens * trace.BytesPerToken / 2}}
	}
	return load.Turn{System: half(), User: half(), AnswerTokens: answerTokens}
}

// measureSpeeds times a short prompt with a response, and then increasingly long prompts.
func (p *prober) measureSpeeds(ctx context.Context) error {
	short := p.client.Ask(ctx, probeTurn(shortPromptTokens, probeAnswerTokens))
	if short.Err != nil {
		return short.Err
	}
	p.overhead = short.Answer.TTFT
	decoding := max(short.Elapsed-p.overhead, short.Elapsed/4, time.Microsecond) // a proxy may buffer the stream
	p.result.DecodeSpeed = float64(max(short.Answer.Output-1, 1)) / decoding.Seconds()

	longest := max(min(longestPromptTokens, p.engine.usableContext()/2), 2*shortPromptTokens)
	first := max(firstPromptTokens, leastPromptBlocks*p.engine.BlockTokens)
	for tokens := min(first, longest); ; tokens = min(4*tokens, longest) {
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
		return errors.New("its responses report no more prompt_tokens for a long prompt than for a short one")
	}
	p.overhead = min(p.overhead, long.Answer.TTFT/2) // the short prompt may have been held up
	p.result.overhead = p.overhead
	p.prefill = max(long.Answer.TTFT-p.overhead, time.Microsecond)
	p.result.PrefillSpeed = tokens / p.prefill.Seconds()
	p.result.bytesPerToken = min(float64((plannedTokens-shortPromptTokens)*trace.BytesPerToken)/tokens, 2*trace.BytesPerToken)
	return nil
}

// measureSharedStep times a few short requests at once. A GPU takes no longer for them than for
// one, but a CPU does.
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

// checkCache repeats the long prompt, and then sends it with a cache salt, as another tenant would.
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
		r.note(true, "It rejects a request with cache_salt, so tenants can't have cache salts.")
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
	if ok && counted.Queries > 0 && counted.Queries < 1.2*float64(o.Answer.Prompt) { // more queries would include other clients' requests
		return 2*counted.Hits > counted.Queries, fromCounters, nil
	}
	return o.Answer.TTFT < p.overhead+p.prefill/2, fromTiming, nil
}

func (c *EngineCheck) note(applies bool, text string) {
	if applies {
		c.Notes = append(c.Notes, text)
	}
}

// assumedContextTokens is for an engine that reports neither its context length nor its cache size.
// It is Ollama's default.
const assumedContextTokens = 4096

// usableContext returns the tokens that one request may have including its response. An engine with
// a few slots, such as llama.cpp, may fail requests that outgrow its cache together.
func (f *Facts) usableContext() int {
	const fewSlots = 8
	tokens := cmp.Or(f.ContextTokens, f.CacheTokens/cmp.Or(min(f.Slots, fewSlots), 4), assumedContextTokens)
	if f.CacheTokens > 0 && f.Slots > 0 && f.Slots <= fewSlots {
		return min(tokens, f.CacheTokens/f.Slots)
	}
	return tokens
}

const (
	// speedAnswerTokens is long enough that the requests of a batch run together for most of their
	// time.
	speedAnswerTokens = 96
	// speedRequestTokens is what one of those requests may take of a cache, with its chat template.
	speedRequestTokens = 256
	// speedTimeShare is the fraction of a run that the batches may take.
	speedTimeShare = 0.03
	// minOverlap is the fraction of the last responses' decode time during which most of the others
	// must also be running.
	minOverlap = 0.75
)

// batchSizes are the requests that each rank gets at once. A mixture of experts slows down most
// steeply below 16.
var batchSizes = []int{4, 16, 64}

// measureBatchSpeeds sets BatchSpeeds in the check of the engine with the median speed. All engines
// at once could overload this client. The list ends before the first batch that the engine rejects
// or does not run at once, or that the run has no time for.
func (b *Benchmark) measureBatchSpeeds(ctx context.Context, checks []EngineCheck) {
	speed := quantile.Of(checks, 0.5, func(c EngineCheck) float64 { return c.DecodeSpeed })
	i := slices.IndexFunc(checks, func(c EngineCheck) bool { return c.DecodeSpeed == speed })
	check, client := &checks[i], b.newClient(b.Engines[i].Endpoint)

	deadline := time.Now().Add(seconds(speedTimeShare * cmp.Or(b.Duration, defaultDuration).Seconds()))
	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	for _, size := range batchSizes {
		requests := size * max(check.Ranks, 1)
		if !check.hasRoomFor(requests) || seconds(speedAnswerTokens/speed) > time.Until(deadline) {
			return
		}
		speed = batchSpeed(ctx, client, requests)
		if speed == 0 {
			return
		}
		check.BatchSpeeds = append(check.BatchSpeeds, plan.BatchSpeed{Requests: size, Speed: speed})
	}
}

// hasRoomFor reports whether a batch fits the engine's slots and cache, as far as those are known.
func (f *Facts) hasRoomFor(requests int) bool {
	return requests <= cmp.Or(f.Slots, MaxSessions) && (f.CacheTokens == 0 || requests*speedRequestTokens <= heldTokens(f.CacheTokens, f.Layout, speedRequestTokens))
}

// batchSpeed sends the given number of short requests at once, and returns the tokens per second of
// each. It returns 0 if one fails, or if they were not streamed concurrently.
func batchSpeed(ctx context.Context, client *load.SessionClient, requests int) float64 {
	type stream struct {
		first, last time.Duration // since the batch began
		tokens      int
	}
	streams, began := make([]stream, requests), time.Now()
	var group errgroup.Group
	for i := range streams {
		group.Go(func() error {
			o := client.Ask(ctx, probeTurn(shortPromptTokens, speedAnswerTokens))
			if o.Err != nil {
				return o.Err
			}
			last := time.Since(began)
			streams[i] = stream{first: last - o.Elapsed + o.Answer.TTFT, last: last, tokens: o.Answer.Output}
			return nil
		})
	}
	if group.Wait() != nil {
		return 0
	}
	// Only the quarter that began last counts: the others' prompts were computed by then, and
	// stalled none of its steps.
	slices.SortFunc(streams, func(a, b stream) int { return cmp.Compare(b.first, a.first) })
	counted := streams[:(requests+3)/4]
	var tokens, decoding float64
	for _, s := range counted {
		tokens += float64(max(s.tokens-1, 0)) / float64(len(counted))
		decoding += (s.last - s.first).Seconds() / float64(len(counted))
	}
	lastStart := streams[0].first
	slices.SortFunc(streams, func(a, b stream) int { return cmp.Compare(a.last, b.last) })
	together := streams[requests/4].last - lastStart // with speculative decoding, a few lucky responses end early
	isBuffered := decoding <= lastStart.Seconds()/4
	if isBuffered || together.Seconds() < minOverlap*decoding {
		return 0
	}
	return tokens / decoding
}
