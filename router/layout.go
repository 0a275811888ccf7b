package router

// Layout is what decides how long a hit in a cache of shared blocks can be, and how much room a prompt
// takes. The zero value is full attention with small blocks.
type Layout struct {
	// BlockTokens is the step in which hits grow; 0 is unknown.
	BlockTokens int `json:"block_tokens,omitempty"`
	// Drafts says that the engine decodes speculatively, and may compute the last block of a hit again.
	Drafts bool `json:"drafts,omitempty"`
	// Checkpoints says that some layers have linear attention or a sliding window. A hit then ends where
	// their state was kept, and each such checkpoint takes room.
	Checkpoints bool `json:"checkpoints,omitempty"`
	// PoolTokens is how many tokens the GPU would hold without checkpoints; 0 is Capacity.GPUTokens.
	PoolTokens int `json:"pool_tokens,omitempty"`
	// CheckpointTokens is how many of those a checkpoint takes; 0 is unknown.
	CheckpointTokens int `json:"checkpoint_tokens,omitempty"`
	// MaxCheckpoints is the size of a separate pool for checkpoints; 0 is none or unknown.
	MaxCheckpoints int `json:"max_checkpoints,omitempty"`
}

const (
	// checkpointsPerPrompt is what a conversation takes of a separate pool: SGLang keeps the state at the end
	// of the prompt, and at the end of the answer.
	checkpointsPerPrompt = 2
)

// poolTokens is the most that the GPU can hold, whatever the prompts; 0 is unknown.
func (c *Capacity) poolTokens() int { return max(c.Layout.PoolTokens, c.GPUTokens) }

// gpuTokens is how many tokens b's GPU holds of prompts like the latest; 0 is unknown.
func (b *Backend) gpuTokens() int {
	c := b.described()
	layout := &c.Layout
	if !layout.Checkpoints || !b.capacity.ownTokens.Known() {
		return c.GPUTokens
	}
	prompt := max(b.capacity.ownTokens.Or(0), float64(layout.BlockTokens), minEvidenceTokens)
	switch {
	case layout.CheckpointTokens > 0:
		return int(float64(c.poolTokens()) * prompt / (prompt + float64(layout.CheckpointTokens)))
	case layout.MaxCheckpoints > 0:
		return min(c.GPUTokens, int(prompt*float64(layout.MaxCheckpoints)/checkpointsPerPrompt))
	}
	return c.GPUTokens
}
