package engine

import (
	"cmp"
	"fmt"
	"slices"
)

// Attention is a model's kind of attention.
type Attention int

const (
	// FullAttention lets a hit end with any block.
	FullAttention Attention = iota
	// LinearAttention is Qwen3.5's layout: three of four layers keep one state for all earlier
	// tokens.
	LinearAttention
	// SlidingWindow is Gemma 3's layout: five of six layers see only the last 1,024 tokens.
	SlidingWindow
)

// AttentionNames lists the names that AttentionNamed accepts, for help texts and errors.
const AttentionNames = "full, linear or window"

var attentionNames = []string{FullAttention: "full", LinearAttention: "linear", SlidingWindow: "window"}

// AttentionNamed returns the kind with that name, or an error that lists the names.
func AttentionNamed(name string) (Attention, error) {
	i := slices.Index(attentionNames, name)
	if i < 0 {
		return FullAttention, fmt.Errorf("unknown %q: want %s", name, AttentionNames)
	}
	return Attention(i), nil
}

// String returns the name that AttentionNamed takes.
func (a Attention) String() string {
	if a < 0 || int(a) >= len(attentionNames) {
		return fmt.Sprintf("Attention(%d)", int(a))
	}
	return attentionNames[a]
}

const (
	// defaultModelTokens is the maximum context length, unless the cache is smaller.
	defaultModelTokens = 131_072
	// linearGroups is the number of linear layers for each layer of full attention.
	linearGroups = 3
	// linearBlockTokens is vLLM's block size for linear attention. vLLM enlarges its blocks until
	// one block holds a state.
	linearBlockTokens = 512
	// windowGroups is the number of layers with a window for each layer of full attention.
	windowGroups = 5
	// windowTokens is the length of that window.
	windowTokens = 1024
	// stepsInFlight is how many steps vLLM has under way at once: it plans a step while the GPU
	// computes the one before.
	stepsInFlight = 2
	// sglangStateRatio is the ratio of SGLang's memory for linear states to its memory for full
	// attention (--mamba-full-memory-ratio).
	sglangStateRatio = 0.9
	// minStateSlots lets eight requests run on an SGLang whose cache is far smaller than a real
	// one.
	minStateSlots = 8 * slotsPerRequest
)

// LinearStates holds the sizes for a model's linear attention. A field that is 0 takes its default.
type LinearStates struct {
	// BlockTokens is vLLM's block size. One block holds one state. The default is 512.
	BlockTokens int
	// Groups is the number of blocks that one checkpoint takes in vLLM, up to 255. The default is
	// 3.
	Groups int
	// Slots is the size of SGLang's state pool. The default is the size that SGLang's default flags
	// give.
	Slots int
	// PromptsOnly is Checkpoints.PromptsOnly.
	PromptsOnly bool
}

// Layout is how an engine arranges its cache for a model.
type Layout struct {
	// Profile is the argument for New. Its KVTokens is the size of the whole block pool, including
	// the part that vLLM's checkpoints use.
	Profile Profile
	// Checkpoints is for Engine.UseCheckpoints.
	Checkpoints
	// MaxModelLen is the request length, in tokens, that vLLM assumes when it reports its cache
	// size.
	MaxModelLen int
}

// InVLLM returns the layout of a vLLM 0.36 that logs p.KVTokens as its cache's size, give or take a
// block. Every request that fits p with full attention fits this layout too. A maxModelLen of 0 is
// 131,072 tokens, and it is never more than p.KVTokens.
func (a Attention) InVLLM(p Profile, maxModelLen int) Layout {
	p = p.withDefaults()
	l := Layout{Profile: p, MaxModelLen: min(cmp.Or(maxModelLen, defaultModelTokens), p.KVTokens)}
	switch a {
	case LinearAttention:
		l.Profile.BlockTokens = cmp.Or(p.States.BlockTokens, linearBlockTokens)
		l.Checkpoints = Checkpoints{Groups: cmp.Or(p.States.Groups, linearGroups), Blocks: 1, PromptsOnly: p.States.PromptsOnly}
	case SlidingWindow:
		l.Checkpoints = Checkpoints{Groups: windowGroups, Blocks: max(p.blocksFor(windowTokens), 2)} // 1 would be a linear state
	default:
		return l
	}
	blocks := (p.KVTokens*l.longestRequestBlocks() + l.MaxModelLen - 1) / l.MaxModelLen
	l.Profile.KVTokens = blocks * l.Profile.BlockTokens
	return l
}

// InSGLang is InVLLM for SGLang 1.0.1, which keeps linear states in a pool of their own. That pool
// also limits Profile.MaxSeqs. Sliding windows are simulated as in vLLM.
func (a Attention) InSGLang(p Profile, maxModelLen int) Layout {
	if a != LinearAttention {
		return a.InVLLM(p, maxModelLen)
	}
	l := FullAttention.InVLLM(p, maxModelLen)
	slots := int(sglangStateRatio * float64(p.KVTokens) / (linearGroups * linearBlockTokens))
	slots = cmp.Or(p.States.Slots, max(slots, minStateSlots))
	l.Checkpoints = Checkpoints{Groups: 1, Blocks: 1, StateSlots: max(slots, slotsPerRequest)}
	l.Profile.MaxSeqs = min(l.Profile.MaxSeqs, l.StateSlots/slotsPerRequest)
	return l
}

// PoolBlocks is the number of blocks on the GPU. For example, vLLM logs 400,000 tokens for a model
// with linear attention and a context of 131,072. A prompt of that length takes 256 blocks of 512
// tokens, and 6 more for its states. So the pool has 400,000 / 131,072 * 262 = 800 blocks.
func (l Layout) PoolBlocks() int { return l.Profile.KVTokens / l.Profile.BlockTokens }

// CheckpointTokens is how much of the pool one checkpoint takes. It is 0 for full attention, and
// for states in a pool of their own.
func (l Layout) CheckpointTokens() int {
	if !l.sharesPool() {
		return 0
	}
	return l.Groups * l.Blocks * l.Profile.BlockTokens
}

// longestRequestBlocks is what vLLM sets aside for a request of MaxModelLen tokens, in all groups.
func (l Layout) longestRequestBlocks() int {
	return l.Profile.blocksFor(l.MaxModelLen) + l.reservedBlocks(l.Profile, l.MaxModelLen, stepsInFlight)
}

// concurrency returns how many requests of MaxModelLen tokens fit in the pool.
func (l Layout) concurrency() float64 {
	return float64(l.PoolBlocks()) / float64(l.longestRequestBlocks())
}

// ReportedTokens returns the GPU cache size that the engine reports in its log and metrics. With
// checkpoints, it is accurate only for requests of MaxModelLen tokens.
func (l Layout) ReportedTokens() int {
	if !l.sharesPool() {
		return l.Profile.KVTokens
	}
	return int(l.concurrency() * float64(l.MaxModelLen))
}

// ToldTierTokens returns the size that the engine reports for a CPU tier with the given number of
// blocks. vLLM assumes one checkpoint per MaxModelLen tokens.
func (l Layout) ToldTierTokens(blocks int) int {
	if !l.sharesPool() {
		return blocks * l.Profile.BlockTokens
	}
	full := l.Profile.blocksFor(l.MaxModelLen)
	return blocks * l.MaxModelLen / (full + l.Groups*min(l.Blocks, full))
}
