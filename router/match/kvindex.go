package match

import (
	"errors"

	"kvca/state"
	"kvca/state/kvindex"
)

// TierWeights are what a block counts for in each tier, against one that must be
// computed: to load it from a slower one takes time too. Indexed by kvindex.Tier.
type TierWeights [kvindex.Tiers]float64

// DefaultTierWeights are those that other routers' KV indexers use.
func DefaultTierWeights() TierWeights { return TierWeights{1, 0.7, 0.4, 0.2} }

// IndexMatch is what the index says of one of the eligible: nothing is held and the block
// size is 0 where it has no events from it.
type IndexMatch struct {
	kvindex.Match
	tier float64 // mean weight of the tiers of what it holds, 0 for nothing
}

// readIndexAnswer fills IndexMatches from the index's answer. It leaves it empty where there is none.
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

// Validate returns all faults of w, or nil.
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

// bytesPerToken is the prompt's own ratio, or the model's where its length is not
// known.
func (m *Match) bytesPerToken() float64 {
	if a := m.req.Index; a.Whole && a.Tokens > 0 {
		return float64(m.req.Bytes) / float64(a.Tokens)
	}
	return m.req.Estimates.BytesPerToken()
}

// Indexed is whether the index decides what the eligible backend i holds.
func (m *Match) Indexed(i int) bool { return len(m.IndexMatches) > 0 && m.set.Facts[i].Precise }

// heldByIndex is how many leading bytes the index says that the eligible backend i holds. What is on its way there counts as well: the
// engine tells of it when it is computed.
//
// So do blocks that lack a checkpoint, as in the block map. The request computes them again, but leaves a checkpoint there for the next
// requests. On another backend the next request would have to compute them once more.
func (m *Match) heldByIndex(i int) int64 {
	k := &m.IndexMatches[i]
	held := int64((float64(k.Tokens)*k.tier + float64(k.PastCheckpoint)) * m.Ratio)
	s := m.set.Facts[i].Number
	if expected := m.Walk.Expected(s); expected > m.Walk.Matched(s) {
		held = max(held, int64(expected)*int64(m.tables.BlockSize))
	}
	return min(held, m.req.Bytes)
}

// PromptTokens is how long the prompt is, as far as is known.
func (m *Match) PromptTokens() int {
	if a := m.req.Index; !a.Whole && m.Ratio > 0 {
		return max(int(float64(m.req.Bytes)/m.Ratio), a.Tokens)
	}
	return m.req.Index.Tokens
}

// Tier is how fast what the eligible backend i holds can be read. The block map
// knows no tiers, so its blocks count as on the GPU.
func (m *Match) Tier(i int) float64 {
	if m.Indexed(i) && m.IndexMatches[i].Tokens > 0 {
		return m.IndexMatches[i].tier
	}
	return 1
}
