package router

import (
	"errors"

	"kvca/state"
	"kvca/state/kvindex"
)

// IndexAnswer is what the KV index knows of a request's prompt.
type IndexAnswer struct {
	// Held is what each source holds. It must stay as it is until Route returns.
	Held *kvindex.Result
	// Tokens is the length of what was looked up: the whole prompt, or where Whole is
	// false a beginning of it, since the rest was not known in time.
	Tokens int
	Whole  bool
}

// TierWeights are what a block counts for in each tier, against one that must be
// computed: to load it from a slower one takes time too. Indexed by kvindex.Tier.
type TierWeights [kvindex.Tiers]float64

// DefaultTierWeights are those of the field's indexers.
func DefaultTierWeights() TierWeights { return TierWeights{1, 0.7, 0.4, 0.2} }

// indexMatch is what the index says of one of the eligible: nothing is held and the block
// size is 0 where it has no events from it.
type indexMatch struct {
	kvindex.Match
	tier float64 // mean weight of the tiers of what it holds, 0 for nothing
}

// readIndexAnswer fills indexMatches from the index's answer. It leaves it empty where there is none.
func (q *selection) readIndexAnswer() {
	q.indexMatches = q.indexMatches[:0]
	if q.req.Index == nil || q.req.SkipsCache {
		return
	}
	for i := range q.states {
		var k indexMatch
		if q.states[i].precise {
			if m, heard := q.req.Index.Held.Of(q.states[i].number); heard {
				k = indexMatch{m, q.router.cfg.Tiers.mean(&m)}
			}
		}
		q.indexMatches = append(q.indexMatches, k)
	}
}

func (w TierWeights) validate() error {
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
func (q *selection) bytesPerToken() float64 {
	if a := q.req.Index; a.Whole && a.Tokens > 0 {
		return float64(q.req.Bytes) / float64(a.Tokens)
	}
	return q.router.models.get(q.req.Model).BytesPerToken()
}

// indexed is whether the index decides what the eligible backend i holds.
func (q *selection) indexed(i int) bool { return len(q.indexMatches) > 0 && q.states[i].precise }

// In a busy cache, checkpoints are evicted long before the prompt is out of use. If only they counted, system prompts
// and conversations would spread over the fleet. These weights say what else counts, against a hit.
const (
	// pastCheckpointWeight is for blocks that lack a checkpoint. The request computes them again, but leaves one
	// there for the next requests.
	pastCheckpointWeight = 0.5
	// mappedWeight is for what only the block map still places on the backend.
	mappedWeight = 0.25
)

// heldByIndex is how many leading bytes the index says that the eligible backend i
// need not compute. What is on its way there counts as well: the engine tells of it
// when it is computed.
func (q *selection) heldByIndex(i int) int64 {
	k := &q.indexMatches[i]
	held := int64((float64(k.Tokens)*k.tier + float64(k.PastCheckpoint)*pastCheckpointWeight) * q.ratio)
	s := q.states[i].number
	if expected := q.walk.Expected(s); expected > q.walk.Matched(s) {
		held = max(held, int64(expected)*int64(q.router.cfg.BlockSize))
	}
	if k.Checkpoints && !q.req.LoadOnly {
		held += int64(mappedWeight * float64(max(q.heldBy(s)-held, 0)))
	}
	return min(held, q.req.Bytes)
}

// promptTokens is how long the prompt is, as far as is known.
func (q *selection) promptTokens() int {
	if a := q.req.Index; !a.Whole && q.ratio > 0 {
		return max(int(float64(q.req.Bytes)/q.ratio), a.Tokens)
	}
	return q.req.Index.Tokens
}

// tokenBlocks tells a decision in the engine's own blocks, by what the index says of
// the eligible backend i. One without events is measured in the blocks of
// the others; if no backend has stored anything yet, those of the CBR are as good.
func (q *selection) tokenBlocks(d *Decision, i int) {
	size := q.indexMatches[i].BlockSize
	for k := 0; size == 0 && k < len(q.indexMatches); k++ {
		size = q.indexMatches[k].BlockSize
	}
	if size == 0 {
		d.MatchedBlocks, d.NovelBlocks = 0, d.ChainBlocks
		return
	}
	d.BlockUnit = unitTokens
	d.MatchedBlocks = q.indexMatches[i].Tokens / size
	d.ChainBlocks = max(q.promptTokens()/size, d.MatchedBlocks)
	d.NovelBlocks = d.ChainBlocks - d.MatchedBlocks
	d.PredictedTokens = q.indexMatches[i].Tokens
}
