package room

// BusyStepTokens is the mean prefill of a step from which its token budget may be what requests wait
// for. It is half of vLLM's least default for --max-num-batched-tokens.
const BusyStepTokens = 1024

// Progress is what vLLM's metrics show between two readings, in tokens.
type Progress struct {
	// Prefill counts the uncached tokens of the prompts that were completed.
	Prefill float64
	// Generated counts the tokens of answers, and FirstTokens the answers that have begun. An embedding counts only in FirstTokens.
	Generated, FirstTokens float64
	// CacheGrowth is by how much the cache in use has grown. An unfinished prompt shows only here.
	CacheGrowth float64
}

// PromptsFillSteps reports whether the steps had more than BusyStepTokens of prefill each. A step generates about one token
// for each running sequence: 20 tokens for 4 sequences are 5 steps, which 10,000 tokens of prefill fill. First tokens count no steps,
// since any number of prompts may end in one step without ever showing as running.
func (p Progress) PromptsFillSteps(running float64) bool {
	prefill := max(p.Prefill, p.CacheGrowth-p.Generated)
	return prefill*running > BusyStepTokens*max(p.Generated-p.FirstTokens, 0)
}
