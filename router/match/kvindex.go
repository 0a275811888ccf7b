package match

import (
	"errors"

	"kvca/state"
	"kvca/state/kvindex"
)

// TierWeights has the value of a cached block in each storage tier, as the fraction of its prefill time that it saves.
// A block in a slower tier is worth less, because loading it takes time too. The index is a kvindex.Tier.
type TierWeights [kvindex.Tiers]float64

// DefaultTierWeights returns the weights that the KV indexers of other routers use.
func DefaultTierWeights() TierWeights { return TierWeights{1, 0.7, 0.4, 0.2} }

// IndexMatch is the KV index's result for one eligible backend. It is the zero value if the index has no events from
// that backend.
type IndexMatch struct {
	kvindex.Match
	tier float64 // the mean tier weight of the cached tokens, or 0 if there are none
}

// readIndexAnswer fills IndexMatches from the request's KV index lookup. IndexMatches stays empty if there was no
// lookup, or if the request skips the cache.
func (m *Match) readIndexAnswer() {
	m.IndexMatches = m.IndexMatches[:0]
	if m.req.Index == nil || m.req.SkipsCache {
		return
	}
	for i := range m.set.Facts {
		var k IndexMatch
		if m.set.Facts[i].Precise {
			if held, heard := m.req.Index.Held.Of(m.set.Facts[i].Number); heard {
				k = IndexMatch{held, m.tiers.mean(&held)}
			}
		}
		m.IndexMatches = append(m.IndexMatches, k)
	}
}

// Validate returns an error that lists all invalid weights, or nil.
func (w TierWeights) Validate() error {
	var faults state.Faults
	for t, v := range w {
		faults.Want(v >= 0 && v <= 1, "tier_weights: %v is %v: want 0 to 1", kvindex.Tier(t), v)
	}
	return errors.Join(faults...)
}

func (w *TierWeights) mean(m *kvindex.Match) float64 {
	if m.Tokens == 0 {
		return 0
	}
	sum := 0.0
	for t, tokens := range m.TierTokens {
		sum += w[t] * float64(tokens)
	}
	return min(sum/float64(m.Tokens), 1)
}

// bytesPerToken returns the prompt's own ratio of bytes to tokens, or the model's mean if the prompt was not tokenized
// completely.
func (m *Match) bytesPerToken() float64 {
	if a := m.req.Index; a.Whole && a.Tokens > 0 {
		return float64(m.req.Bytes) / float64(a.Tokens)
	}
	return m.req.Estimates.BytesPerToken()
}

// Indexed reports whether the cached prefix of the eligible backend i comes from the KV index.
func (m *Match) Indexed(i int) bool { return len(m.IndexMatches) > 0 && m.set.Facts[i].Precise }

// heldByIndex returns the length in bytes of the prefix that the eligible backend i has cached according to the KV
// index, discounted by the tier weights. It includes the blocks of requests in flight, because the engine publishes a
// block only after its prefill.
//
// Like the block map, it also includes cached blocks that are unusable for lack of a checkpoint. The request prefills
// these blocks again, but leaves a checkpoint for later requests. If it went to another backend, the next request would
// have to prefill them once more.
func (m *Match) heldByIndex(i int) int64 {
	k := &m.IndexMatches[i]
	held := int64((float64(k.Tokens)*k.tier + float64(k.PastCheckpoint)) * m.Ratio)
	s := m.set.Facts[i].Number
	if expected := m.Walk.Expected(s); expected > m.Walk.Matched(s) {
		held = max(held, int64(expected)*int64(m.tables.BlockSize))
	}
	return min(held, m.req.Bytes)
}

// PromptTokens returns the length of the prompt in tokens. It is an estimate if the prompt was not tokenized
// completely. The request must have a KV index lookup.
func (m *Match) PromptTokens() int {
	if a := m.req.Index; !a.Whole && m.Ratio > 0 {
		return max(int(float64(m.req.Bytes)/m.Ratio), a.Tokens)
	}
	return m.req.Index.Tokens
}

// Tier returns the mean tier weight of the prefix that the eligible backend i has cached. The block map has no tiers,
// so its blocks count as being in GPU memory.
func (m *Match) Tier(i int) float64 {
	if m.Indexed(i) && m.IndexMatches[i].Tokens > 0 {
		return m.IndexMatches[i].tier
	}
	return 1
}
