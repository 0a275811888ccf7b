package load

import (
	"fmt"
	"io"

	"kvca/bench/sim/engine"
)

// hybridCacheTokens is the cache size that a hybrid fake backend reports. It evicts nothing, so
// this is more than minutes of a benchmark can fill.
const hybridCacheTokens = 32 << 20

// hybridCache is the layout of a fake backend's cache. The zero value is full attention, for which
// the metrics report no layout.
//
// Its hits end at a checkpoint. Take blocks of 512 tokens, and a turn of 900 tokens with a response
// of 175. With linear attention the next turn hits 1,024 tokens, which is more than that turn had.
// With sliding windows a response leaves no checkpoint.
type hybridCache struct {
	attention engine.Attention
	layout    engine.Layout
}

func newHybridCache(a engine.Attention) hybridCache {
	return hybridCache{attention: a, layout: a.InVLLM(engine.Profile{KVTokens: hybridCacheTokens}, 0)}
}

// hit returns the cached tokens of a prompt that shares heldTokens with earlier prompts. isFollowUp
// means that a response follows those tokens.
func (c *hybridCache) hit(promptTokens, heldTokens int, isFollowUp bool) int {
	if c.attention == engine.FullAttention {
		return heldTokens
	}
	if isFollowUp && c.attention == engine.LinearAttention {
		heldTokens += len(AnswerText) / bytesPerToken
	}
	block := c.layout.Profile.BlockTokens
	return min(heldTokens, max(promptTokens-1, 0)) / block * block
}

func (c *hybridCache) writeMetrics(w io.Writer) {
	if c.attention == engine.FullAttention {
		return
	}
	l, stateBlock := &c.layout, "None"
	if c.attention == engine.LinearAttention {
		stateBlock = fmt.Sprint(l.Profile.BlockTokens)
	}
	_, _ = fmt.Fprintf(w, "# TYPE vllm:cache_config_info gauge\nvllm:cache_config_info{block_size=\"%d\",enable_prefix_caching=\"True\","+
		"kv_cache_max_concurrency=\"%g\",kv_cache_size_tokens=\"%d\",mamba_block_size=%q,num_gpu_blocks=\"%d\",sliding_window=\"None\"} 1\n",
		l.Profile.BlockTokens, float64(l.ReportedTokens())/float64(l.MaxModelLen), l.ReportedTokens(), stateBlock, l.PoolBlocks())
}
