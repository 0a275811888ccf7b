package recording

import (
	"cmp"

	"kvca/bench/sim/engine"
	"kvca/bench/sim/trace"
	"kvca/router/fleet"
)

// Layout is what an engine reports about its cache, other than its size. A field is zero if the
// engine does not report it.
type Layout struct {
	// Attention is a name that engine.AttentionNamed accepts. SGLang does not report which kind of
	// attention its checkpoints belong to.
	Attention string `json:"attention,omitempty"`
	// BlockTokens is the granularity of cache hits.
	BlockTokens int `json:"block_tokens,omitempty"`
	// PoolTokens is what the GPU of a model with checkpoints would hold without them.
	PoolTokens int `json:"pool_tokens,omitempty"`
	// CheckpointTokens is how much of that pool one linear state takes.
	CheckpointTokens int `json:"checkpoint_tokens,omitempty"`
	// MaxCheckpoints is the size of a separate pool for checkpoints, as SGLang has.
	MaxCheckpoints int `json:"max_checkpoints,omitempty"`
}

const (
	// maxSize bounds each size of a fleet.
	maxSize = 1 << 30
	// minLinearBlockTokens is just above the block sizes of other models, which are at most 256
	// tokens. Linear attention has larger blocks, because one block holds a whole state.
	minLinearBlockTokens = 257
	// minStepHits is how many distinct hit lengths are needed to infer a block size, since a few
	// may have a large common divisor by chance.
	minStepHits = 5
)

// LayoutOf returns the layout of a backend with that capacity. cacheTokens is the cache size that
// its engine has logged.
func LayoutOf(c *fleet.Capacity, cacheTokens int) Layout {
	told := &c.Layout
	l := Layout{BlockTokens: min(told.BlockTokens, maxTokens)}
	switch {
	case c.GPUTokens == 0 || c.Kind.Value == fleet.CacheSlots:
		return Layout{}
	case !told.Checkpoints:
		l.Attention = engine.FullAttention.String()
		return l
	case told.MaxCheckpoints > 0:
		l.MaxCheckpoints = min(told.MaxCheckpoints, maxSize)
	case told.CheckpointTokens > 0, told.PoolTokens == 0 && told.BlockTokens >= minLinearBlockTokens:
		l.Attention = engine.LinearAttention.String()
		l.CheckpointTokens = min(told.CheckpointTokens, maxSize)
	default:
		l.Attention = engine.SlidingWindow.String()
	}
	l.PoolTokens = min(cmp.Or(told.PoolTokens, cacheTokens), maxSize)
	return l
}

// Kind returns the reported kind of attention, and false if there is none that this version knows.
func (l Layout) Kind() (engine.Attention, bool) {
	kind, err := engine.AttentionNamed(l.Attention)
	return kind, err == nil
}

// HitStep returns the greatest common divisor of the lines' cached tokens, or 0 if it is too small
// for a block of linear attention. isBlock means that only such a block explains the divisor: there
// are many distinct hit lengths, and the prompts' own lengths don't grow in steps of that size.
func HitStep(lines []*Line) (tokens int, isBlock bool) {
	hits := make(map[int]bool)
	for _, l := range lines {
		if l.Cached > 0 && !l.Estimated {
			tokens = gcd(tokens, l.Cached)
			hits[l.Cached] = true
		}
	}
	if tokens < minLinearBlockTokens {
		return 0, false
	}
	tails := make(map[int]bool)
	for _, l := range lines {
		tails[l.Input%tokens/trace.UnitTokens] = true
	}
	return tokens, len(hits) >= minStepHits && len(tails) > 1
}

func gcd(a, b int) int {
	for b != 0 {
		a, b = b, a%b
	}
	return a
}
