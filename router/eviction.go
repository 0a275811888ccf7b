package router

import "math"

// Verdict says what the length of a cache hit shows.
type Verdict uint8

// The verdicts.
const (
	// HitKept means that the hit is as long as the engine's layout lets it be.
	HitKept Verdict = iota
	// HitUnclear means that it is shorter, which it can be without an eviction.
	HitUnclear
	// HitEvicted means that the engine has evicted what was expected.
	HitEvicted
)

// Hit compares the cached tokens of an answer with what was expected. All figures are tokens.
type Hit struct {
	// Expected are the leading tokens that the backend was sent before, less any margin for an estimate.
	Expected, Cached int64
	// Own are the last of Expected, which only earlier turns of the same conversation had.
	Own int64
	// AtCheckpoint says that the engine has told of a checkpoint at the end of Expected.
	AtCheckpoint bool
	// Rewritten says that the chat template may render earlier turns differently than last time.
	Rewritten bool
}

// JudgeHit decides whether a hit shows an eviction. Whatever corrects the block map, the KV index or the
// room of sessions asks it.
func (b *Backend) JudgeHit(h Hit) Verdict {
	layout := &b.described().Layout
	block := b.blockTokens()
	least := h.Expected / block * block
	if layout.Drafts {
		least -= block
	}
	// A hit that parts from an earlier prompt ends at an older checkpoint, or has none. An eviction takes
	// the older ones first, and so leaves little of a conversation.
	mayLackCheckpoint := layout.Checkpoints && !h.AtCheckpoint && (h.Own == 0 || h.Cached > h.Expected-h.Own/2)
	switch {
	case h.Cached >= least:
		return HitKept
	case h.Rewritten, mayLackCheckpoint:
		return HitUnclear
	}
	return HitEvicted
}

// maxBlockTokens is more than the block of any engine. Hits with a greater common divisor are those of one prefix.
const maxBlockTokens = 4096

// blockTokens is the step in which the backend's hits grow, as it tells or else as its hits show. It is at least 1.
func (b *Backend) blockTokens() int64 {
	if told := b.described().Layout.BlockTokens; told > 0 {
		return int64(told)
	}
	if step := b.capacity.hitStep.Load(); step > 0 && step <= maxBlockTokens {
		return step
	}
	return 1
}

// countHit notes that so many tokens of a prompt were cached, above 0. A hit of the whole prompt shows no step, since
// all prompts may have the same length. A race loses one hit.
func (b *Backend) countHit(prompt, cached int64) {
	b.capacity.countsCached.Store(true)
	if prompt-cached < minEvidenceTokens {
		return
	}
	step := b.capacity.hitStep.Load()
	for rest := cached; rest > 0; {
		step, rest = rest, step%rest
	}
	b.capacity.hitStep.Store(step)
}

// judgeHit is JudgeHit for a prefix of so many bytes of CBR. Without cached tokens in the answer it judges
// what the decision believed.
func (t *Ticket) judgeHit(expected int64) Verdict {
	e, perByte := &t.expectation, 1/t.model.BytesPerToken()
	if prompt := t.promptTokens.Load(); prompt > 0 {
		perByte = float64(prompt) / float64(max(t.bytes, 1))
	}
	tokens := func(bytes int64) int64 { return int64(math.Round(float64(bytes) * perByte)) }
	h := Hit{Expected: tokens(expected), Cached: tokens(t.cached.Load()), Rewritten: e.rewritten}
	if e.followUp {
		h.Own = tokens(max(expected-e.shared, 0))
	}
	return t.Backend.JudgeHit(h)
}
