package dialect

import (
	"cmp"
	"math"

	"kvca/router/fleet"
)

const (
	// vllmLiveStates is how many states vLLM sets aside at least in each linear group, for a
	// request that does not draft.
	vllmLiveStates = 2
	// usualLinearGroups are the groups of Qwen3.5 and Kimi Linear, which have three linear layers
	// for each of full attention.
	usualLinearGroups = 3
	// minLinearBlockTokens is less than the block of any model with linear attention, since one
	// block has to hold a state.
	minLinearBlockTokens = 64
	// maxStateBlocks is more than the linear groups of any model take for one request.
	maxStateBlocks = 256
	// assumedWindowTokens is what a checkpoint is assumed to need from SGLang's pool for windows.
	// Their length is not reported; served models have 128 to 1,024 tokens.
	assumedWindowTokens = 512
)

// vllmPool is the one pool of blocks that all cache groups of a vLLM share.
type vllmPool struct {
	ranks  int // the ranks that have reported their pool
	blocks int // of all ranks
	// concurrency is how many prompts of the longest length a rank holds, and tokens their sum; 0
	// unknown.
	concurrency float64
	tokens      int
	linear      bool // some layers keep their state at checkpoints only
	isBefore036 bool // it has the label mamba_cache_mode
	windows     bool // all layers have a sliding window; vLLM does not report a mix
	draftTokens int  // that speculative decoding proposes in one step
	// tierBlocks are the blocks of a tier that copies the pool's layout.
	tierBlocks RankValues
	// isTierLazy says that the tier has other blocks than the pool, and no copies of them.
	isTierLazy bool
}

// tierTokens returns what the pool and tierBlocks hold together, given the tokens that the pool
// holds. It is 0 if that is unknown.
func (p *vllmPool) tierTokens(poolTokens int) float64 {
	if p.blocks == 0 {
		return 0
	}
	blocks := p.tierBlocks.sum()
	if p.isTierLazy && blocks > 0 {
		blocks += float64(p.blocks)
	}
	return blocks * float64(poolTokens) / float64(p.blocks)
}

// layout describes the pool, given the tokens of a block. vLLM puts layers of one kind into a cache
// group, and each group takes blocks of its own. The pool's blocks divided by its concurrency are
// what the longest prompt takes in all groups. Say that is 265, and full attention needs 256 for
// that prompt. The further 9 are not a multiple of 256, so they belong to layers with checkpoints.
// With three states in each group, a linear model has 3 groups, and a checkpoint takes a block in
// each.
func (p *vllmPool) layout(block int) fleet.Layout {
	layout := fleet.Layout{Drafts: p.draftTokens > 0, Checkpoints: p.linear || p.windows}
	if block == 0 || p.tokens == 0 || !(p.concurrency > 0) || p.blocks < p.ranks || p.blocks >= MaxCacheTokens/block {
		return layout
	}
	longest := math.Round(float64(p.tokens) / p.concurrency)
	full := math.Ceil(longest / float64(block))
	// further is the blocks of the longest prompt in other groups.
	further := math.Round(float64(p.blocks/p.ranks)/p.concurrency) - full
	// A draft model's group has full attention too.
	if further > 0 && full > 0 && math.Mod(further, full) != 0 {
		layout.Checkpoints = true
	}
	if layout.Checkpoints && further > 0 {
		layout.PoolTokens = p.blocks * block
	}
	if p.linear && further > 0 && further <= maxStateBlocks {
		layout.CheckpointTokens = p.linearGroups(int(further)) * block
	}
	return layout
}

// linearGroups returns the number of linear groups, given the states that one request has in all of
// them. A group sets one more state aside if its kernel writes checkpoints within a prefill. No
// label reports that, but in 0.36 nearly all kernels do.
func (p *vllmPool) linearGroups(states int) int {
	without, with := vllmLiveStates+p.draftTokens, vllmLiveStates+p.draftTokens+1
	switch {
	case states%with != 0:
		return states / without
	case states%without == 0 && (p.isBefore036 || states/without == usualLinearGroups):
		return states / without
	}
	return states / with
}

// DropImpossibleCache forgets a size that was worked out from vLLM's blocks, if it is below the
// model's context. vLLM does not start with such a cache, so its blocks are larger than it reports.
func (l *Load) DropImpossibleCache(cards []ModelCard) {
	if l.isCacheDerived && len(cards) > 0 && int64(l.CacheTokens) < cards[0].ContextLength() {
		l.CacheTokens = 0
		l.BlockTokens = 0
	}
}

// readVLLMDraftPosition reads a counter that has a series for each drafted token of a step.
func readVLLMDraftPosition(s *scraper, rest []byte) {
	eachLabel(rest, func(name, value []byte) {
		if string(name) == "position" {
			s.pool.draftTokens = max(s.pool.draftTokens, min(number(value), maxStateBlocks)+1)
		}
	})
}

// sglangPools are the pools that SGLang has beside the pool of full attention.
type sglangPools struct {
	freeStates, cachedStates, usedStates RankValues // of linear layers
	windowTokens                         RankValues
	draftSteps                           RankValues
}

// layout counts the checkpoints that fit into these pools. If the model has both kinds, the smaller
// pool is the limit.
func (p *sglangPools) layout() fleet.Layout {
	checkpoints := p.freeStates.sum() + p.cachedStates.sum() + p.usedStates.sum()
	if windows := math.Ceil(p.windowTokens.sum() / assumedWindowTokens); checkpoints == 0 || windows > 0 && windows < checkpoints {
		checkpoints = windows
	}
	layout := fleet.Layout{Drafts: p.draftSteps.sum() > 0, Checkpoints: checkpoints > 0}
	if checkpoints < MaxCacheTokens {
		layout.MaxCheckpoints = int(checkpoints)
	}
	return layout
}

// CheckpointPool is where SGLang keeps checkpoints under --enable-int8-mamba-checkpoint, as its
// /server_info reports.
type CheckpointPool struct {
	Exists bool `json:"enable_int8_mamba_checkpoint"`
	// Slots is the size for one rank. 0 means twice the states of running requests.
	Slots uint32 `json:"int8_mamba_ckpt_size"`
}

// MaxCheckpoints corrects the number that the metrics show for so many ranks.
func (p CheckpointPool) MaxCheckpoints(shown, ranks int) int {
	if !p.Exists || shown == 0 {
		return shown
	}
	return cmp.Or(int(p.Slots)*max(ranks, 1), 2*shown)
}
