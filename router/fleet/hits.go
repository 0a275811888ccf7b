package fleet

import (
	"sync"

	"kvca/state/session"
)

const (
	// MinHitShare is the share of the expected tokens that a whole hit has at least. Bytes tell tokens only roughly.
	MinHitShare = 0.9
	// MinEvidenceTokens is the least difference that says anything of a cache. Partial blocks explain a smaller one.
	MinEvidenceTokens = 256
)

// Evidence compares one answer with the block map. All figures are tokens.
type Evidence struct {
	Believed, Cached int64
	Verdict          Verdict
}

func (e Evidence) missed() bool { return e.Believed >= MinEvidenceTokens && e.Verdict == HitEvicted }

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
//
// A hit may be shorter than expected although the engine has evicted nothing. Say a chat's last turn had 2,000 tokens, and the
// engine's blocks have 1,056. A hit of 1,056 tokens is then a whole one.
func (b *Backend) JudgeHit(h Hit) Verdict {
	layout := &b.Described().Layout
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

// flushWatch has what this node's answers show of flushes that were sent to the engine itself.
type flushWatch struct {
	mu     sync.Mutex
	filter session.FlushFilter
}

// AddLookup notes whether a conversation has found its previous prompt. It reports whether that is a miss which a flush may
// explain, and which so says nothing of the cache's size.
func (b *Backend) AddLookup(l session.Lookup) (mayBeFlushed bool) {
	w := &b.capacity.flushes
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.filter.Add(l) == 0 && l.Missed
}

// maxBlockTokens is more than the block of any engine. Hits with a greater common divisor are those of one prefix.
const maxBlockTokens = 4096

// blockTokens is the step in which the backend's hits grow, as it tells or else as its hits show. It is at least 1.
func (b *Backend) blockTokens() int64 {
	if told := b.Described().Layout.BlockTokens; told > 0 {
		return int64(told)
	}
	if step := b.capacity.hitStep.Load(); step > 0 && step <= maxBlockTokens {
		return step
	}
	return 1
}

// HitStep is the step in which b's hits grow, in tokens. It is at least 1. Hits that all have the same length show no step.
func (b *Backend) HitStep() int64 {
	if b.Described().Layout.BlockTokens == 0 && !b.capacity.hitsDiffer.Load() {
		return 1
	}
	return b.blockTokens()
}

// LongestHit returns how many tokens b can reuse of a cached prefix of that length.
func (b *Backend) LongestHit(tokens int64) int64 {
	step := b.HitStep()
	if b.Described().Layout.Drafts {
		tokens -= step
	}
	return tokens / step * step
}

// CountHit notes that so many tokens of a prompt were cached, above 0. A hit of the whole prompt shows no step, since
// all prompts may have the same length. A race loses one hit.
func (b *Backend) CountHit(prompt, cached int64) {
	b.capacity.countsCached.Store(true)
	if prompt-cached < MinEvidenceTokens {
		return
	}
	step := b.capacity.hitStep.Load()
	if step != 0 && step != cached {
		b.capacity.hitsDiffer.Store(true)
	}
	for rest := cached; rest > 0; {
		step, rest = rest, step%rest
	}
	b.capacity.hitStep.Store(step)
}
