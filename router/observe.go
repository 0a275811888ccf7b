package router

import (
	"math"
	"time"

	"kvca/router/internal/estimate"
	"kvca/state/cbr"
)

// maxOutputTokens is more than any answer has. A greater count is a fault of the engine.
const maxOutputTokens = 1 << 18

// expectation is what a decision believed of the chosen backend. The answer is compared with it.
type expectation struct {
	held int64 // bytes of CBR that need no prefill
	// forgotten is the length of the conversation's previous prompt in bytes of CBR, if only the
	// mirror's size can have removed it from the map; else 0.
	forgotten int64
	loads     bool // the backend has to load the model first
	slot      slotUse
	// crowded says that running requests filled a cache with checkpoints. It then loses them whatever its size.
	crowded bool

	// What judgeHit needs of the request.
	shared              int64 // bytes of CBR that many prompts begin with
	followUp, rewritten bool
}

// expect notes in a ticket what is believed of the eligible backend i.
func (q *selection) expect(t *Ticket, i int) {
	e := &t.expectation
	e.held = q.held[i]
	t.cached.Store(e.held)
	e.followUp = q.req.Phase == cbr.FollowUp
	e.rewritten = q.req.EndsToolLoop
	if t.Backend.described().Layout.Checkpoints {
		f := &q.states[i]
		e.crowded = f.room > 0 && f.active >= f.room
		e.shared = q.shared
	}
	// A conversation that is only partly evicted is too near the mirror's edge to reveal a tier.
	if e.followUp && !q.hint.pastTTL && (e.held <= q.shared || t.Backend.mayHaveTiers()) {
		e.forgotten = q.req.Bytes
		// The last two messages are new, but the engine has cached the answer among them.
		if marks := q.req.Marks; len(marks) >= 3 {
			e.forgotten = marks[len(marks)-3].Bytes
		}
	}
	if q.states[i].slotted && q.req.Work != WorkNone {
		q.occupySlot(t, i)
		q.noteLoading(t, i)
	}
}

// observe learns the model's ratio and corrects what is believed of the backend's cache. Prompts
// with media teach neither, and nor do those whose body lacks a part.
func (r *Router) observe(t *Ticket, prompt, cached int64) {
	if prompt <= 0 || t.work == WorkNone {
		return
	}
	if t.context != nil {
		t.context.promptTokens.Store(prompt)
	}
	if t.knowsLength() {
		t.model.AddPrompt(t.bytes, prompt)
	}
	// By the prompt's own ratio: texts differ more than models do.
	tokens := func(bytes int64) int64 {
		return min(int64(float64(bytes)*float64(prompt)/float64(max(t.bytes, 1))), prompt)
	}
	if t.cacheable && t.Backend.described().Layout.Checkpoints {
		t.Backend.capacity.ownTokens.Add(estimate.Tokens, float64(prompt-tokens(t.expectation.shared)))
	}
	r.resize(t.Backend, t.model.BytesPerToken())
	believedBytes := int64(t.matched * r.cfg.BlockSize)
	if t.Backend.slotted.Load() {
		believedBytes = t.expectation.held
	}
	believed := tokens(believedBytes)
	if known, ok := t.Predicted(); ok {
		r.metrics.countTokens(cached, known)
	} else {
		r.metrics.countTokens(cached, believed)
	}
	if cached > 0 {
		t.Backend.countHit(prompt, cached)
	}
	// Some engines report a constant zero, which is no evidence.
	if !t.knowsLength() || !t.knowsCache() || cached < 0 || !t.cacheable || !t.Backend.capacity.countsCached.Load() {
		return
	}
	t.cached.Store(int64(math.Ceil(float64(cached) / float64(prompt) * float64(t.bytes))))
	t.promptTokens.Store(prompt)
	t.learnSaved(t.cached.Load())
	if t.expectation.crowded {
		return
	}
	verdict := t.judgeHit(int64(minHitShare * float64(believedBytes)))
	forgotten := tokens(t.expectation.forgotten) - tokens(t.expectation.held)
	r.learnSize(t.Backend, evidence{
		prompt: prompt, believed: believed, cached: cached, verdict: verdict,
		forgotten: forgotten, unexpected: min(cached-tokens(t.expectation.held), forgotten),
	})
}

// knowsLength reports whether the ticket's bytes stand for all the tokens of its prompt.
func (t *Ticket) knowsLength() bool { return !t.media && !t.partial }

// ObservePrefill tells the time that the engine reports for the prompt, and how many tokens it
// computed in that time; computed is -1 where it did not say. From then on, that backend's times to the first output
// teach no speed.
func (t *Ticket) ObservePrefill(computed int64, took time.Duration) {
	bytes := float64(computed) * t.model.BytesPerToken()
	if computed < 0 && t.knowsLength() {
		bytes = float64(t.bytes - t.expectation.held)
	}
	if took <= 0 {
		return
	}
	t.Backend.capacity.timesPrefill.Store(true)
	t.mu.Lock()
	defer t.mu.Unlock()
	t.measurePrefill(bytes, bytes, took)
}

// ObserveOutput tells how many tokens a whole, successful answer had in each of its choices. Pass an
// estimate if the engine reported none. Call it as the answer ends, before Close. It ignores a count
// above 262,144.
func (t *Ticket) ObserveOutput(tokens int64) {
	if tokens > maxOutputTokens {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.timing.outputTokens = tokens
}
