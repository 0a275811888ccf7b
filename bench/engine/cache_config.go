package engine

import "fmt"

// cacheLabels returns the labels of vllm:cache_config_info that tell the cache's size and layout.
func (c *ServerConfig) cacheLabels() string {
	switch p := c.Profile; {
	case c.NoKVCache:
		return `kv_cache_size_tokens="None",num_gpu_blocks="1"`
	case c.Checkpoints.Groups > 0:
		return c.hybridLabels()
	default:
		return fmt.Sprintf(`kv_cache_size_tokens="%d",num_gpu_blocks="%d"`, p.KVTokens, p.KVTokens/p.BlockTokens)
	}
}

// hybridLabels tells a size in tokens that holds only for prompts of the longest length. In each further group, vLLM allows such a
// prompt two linear states, or a window and one step's tokens.
func (c *ServerConfig) hybridLabels() string {
	p := c.Profile
	layout := `mamba_cache_mode="align"`
	groupBlocks := 2
	if !c.Checkpoints.isLinear() {
		window := c.Checkpoints.Blocks * p.BlockTokens
		layout = fmt.Sprintf(`sliding_window="%d"`, window)
		groupBlocks = p.blocksFor(min(window-1+p.MaxBatchedTokens, c.MaxModelLen)) + 1
	}
	blocks := p.KVTokens / p.BlockTokens
	concurrency := float64(blocks) / float64(p.blocksFor(c.MaxModelLen)+c.Checkpoints.Groups*groupBlocks)
	return fmt.Sprintf(`kv_cache_max_concurrency="%g",kv_cache_size_tokens="%d",num_gpu_blocks="%d",%s`,
		concurrency, int(concurrency*float64(c.MaxModelLen)), blocks*c.Ranks, layout)
}
