package recording

import (
	"cmp"

	"kvca/bench/sim/engine"
	"kvca/bench/sim/trace"
	"kvca/router/fleet"
)

// Layout is what an engine reports of its cache, beside its size. Each member is zero if the engine does not tell it.
type Layout struct {
	// Attention is a name that engine.AttentionNamed takes. SGLang does not tell which kind its checkpoints are of.
	Attention string `json:"attention,omitempty"`
	// BlockTokens is the step in which hits grow.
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
	// minLinearBlockTokens lies above the blocks of other models, which have up to 256 tokens. A linear state fills a whole block.
	minLinearBlockTokens = 257
	// minStepHits is how many different hits show a block, since few may have a large common divisor by chance.
	minStepHits = 5
)

// LayoutOf returns the layout of a backend with that capacity. Its engine has logged a cache of so many tokens.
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

// HitStep returns the greatest common divisor of the lines' cached tokens, or 0 if it is too small for a block of linear attention.
// isBlock says that only such a block explains it: there are many different hits, and the prompts' own lengths don't grow in that step.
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
