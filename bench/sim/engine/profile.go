package engine

import (
	"fmt"
	"math"
	"math/rand/v2"
	"time"
)

// Profile describes a simulated engine: the cost of a step and the size of the cache. A step lasts
//
//	DecodeStep (any sequence decodes) or PrefillStep (none does)
//	+ Experts * t/(t + ExpertsHalf), where t is the step's tokens less one
//	+ PerSeq * decoding sequences and their drafts + PerKVToken * their contexts
//	+ for each prompt chunk of n tokens after ctx: PerPromptToken*n + PairPicos*(n*ctx + n*n/2)
//	+ PerLoadedToken * the tokens that its new requests load from a CPU tier
//
// Some figures come from llm-d's time between tokens. Its load generator, inference-perf, reported
// half the true value, because it counts the empty line after each server-sent event as a token.
// Steps may be too short by the same factor. The simulated tokens per second are within a tenth of
// llm-d's for 70b, and a tenth to a third higher for 32b.
//
// All costs but PairPicos are whole nanoseconds, so a run of decode steps has an exact sum and may
// be skipped over.
type Profile struct {
	// Name is the short name that ProfileNamed takes.
	Name string

	// PrefillStep is the fixed cost of a step in which nothing decodes: reading the weights once,
	// kernel launches and scheduling.
	PrefillStep time.Duration
	// DecodeStep is the same for a step in which something decodes.
	DecodeStep time.Duration
	// PerPromptToken is the matrix work of one prompt token.
	PerPromptToken time.Duration
	// PairPicos is the attention work of one prompt token against one earlier token, in
	// picoseconds.
	PairPicos int64
	// PerSeq is what each decoding sequence adds to a step: sampling and bookkeeping.
	PerSeq time.Duration
	// PerKVToken is the time to read one cached token's keys and values during decode.
	PerKVToken time.Duration

	// Overhead is the time between a request's arrival and its entry in the scheduler's queue:
	// HTTP, templating, tokenizing, the hop to the engine process. It delays a request but does not
	// occupy the engine.
	Overhead time.Duration
	// OverheadPerToken is added to Overhead for each token of the prompt, cached or not: all of
	// them are sent, parsed and tokenized.
	OverheadPerToken time.Duration

	// PerLoadedToken is what each token from a CPU tier adds to the step in which its load begins.
	PerLoadedToken time.Duration
	// TierBytesPerSecond is the speed of the link to a CPU tier, for callers of Engine.SetLoadRate.
	// It is 0 if it is unknown.
	TierBytesPerSecond float64
	// TierAsVLLM makes the CPU tier behave like vLLM 0.28's. It stores only prompts, and their LRU
	// age counts from the request's start. A request loads only once it has its GPU blocks, and
	// after all earlier loads. Without this, the tier also stores responses, a prompt's age counts
	// from the request's end, and each request loads on arrival.
	TierAsVLLM bool

	// KVTokens is the size of the cache. A request that does not fit in it is rejected.
	KVTokens int
	// TokenBytes is the size of one token's keys and values, for transfers.
	TokenBytes int
	// BlockTokens is the block size of the cache and of Request.Blocks. A request's last, partial
	// block occupies a full block.
	BlockTokens int
	// MaxBatchedTokens is the token budget of one step; a longer prompt is computed in chunks.
	MaxBatchedTokens int
	// MaxChunkTokens caps one prompt's share of a step, as vLLM's --long-prefill-token-threshold
	// does. 0 is no cap.
	MaxChunkTokens int
	// MaxSeqs is how many requests run at once.
	MaxSeqs int

	// Experts is how much longer a step of a mixture of experts takes if it reads all experts, and
	// not only the experts of one token. It is 0 for a dense model.
	Experts time.Duration
	// ExpertsHalf is the number of tokens, beyond the first, at which a step incurs half of
	// Experts.
	ExpertsHalf int
	// Drafts is the number of draft tokens per sequence that a step verifies in speculative
	// decoding. Each costs as much as a sequence without context. The number of accepted drafts is
	// uniformly distributed from none to all. Both are assumed, not measured.
	Drafts int

	// Attention is the model's kind of attention. A Server uses it unless its configuration
	// specifies a hybrid model. New does not read it.
	Attention Attention
	// States are the sizes that Attention.InVLLM and Attention.InSGLang give linear attention.
	States LinearStates
}

// overhead is derived from inference-perf's demonstration, which has a TTFT of 30 ms for a
// 203-token prompt on an idle 8B model, of which the step explains 12. It does not grow with the
// prompt here, because the simulated TTFTs for llm-d's precise routing with prompts of 9,000 tokens
// (144 ms at 3 requests a second, 199 at 8) are already 21 and 19 ms too high. See
// TestPublishedFiguresComeOutInOrderOfMagnitude.
const overhead = 16 * time.Millisecond

// These are vLLM's defaults on such hardware, except that vLLM 0.36 has blocks of 64 tokens.
const (
	blockTokens      = 16
	maxBatchedTokens = 8192
	maxSeqs          = 256
)

// Profile8B is an 8B dense model on one H100.
var Profile8B = Profile{
	Name:             "8b",
	PrefillStep:      6500 * time.Microsecond, // Vidur's GEMM profile: 5.6 ms at 1 token, 5.9 at 64, plus launch
	DecodeStep:       6500 * time.Microsecond, // the same
	PerPromptToken:   25 * time.Microsecond,   // Vidur: 0.022 to 0.028 ms; the middle
	PairPicos:        1300,                    // attention FLOPs at 400 TF/s
	PerSeq:           20 * time.Microsecond,   // assumed, for every profile
	PerKVToken:       56 * time.Nanosecond,    // 131,072 bytes a token at 0.7 of 3.35 TB/s
	Overhead:         overhead,
	TokenBytes:       128 << 10,
	KVTokens:         400_000, // (72-16-3) GB at 131 kB a token; derived, not read from a log
	BlockTokens:      blockTokens,
	MaxBatchedTokens: maxBatchedTokens,
	MaxSeqs:          maxSeqs,
}

// Profile32B is a 32B dense model on two H100.
var Profile32B = Profile{
	Name:             "32b",
	PrefillStep:      11 * time.Millisecond, // as decode
	DecodeStep:       11 * time.Millisecond, // llm-d, 73-capacity: 11 ms between tokens when idle
	PerPromptToken:   65 * time.Microsecond, // 0.060 to 0.070 ms; the middle. Knee of llm-d's random routing at 14 to 18k tok/s
	PairPicos:        2000,                  // attention FLOPs
	PerSeq:           20 * time.Microsecond,
	PerKVToken:       57 * time.Nanosecond, // 262,144 bytes a token over two cards
	Overhead:         overhead,
	TokenBytes:       256 << 10,
	KVTokens:         307_328, // llm-d, 73-capacity: as published
	BlockTokens:      blockTokens,
	MaxBatchedTokens: maxBatchedTokens,
	MaxSeqs:          maxSeqs,
}

// Profile70B is a 70B dense model on four H100.
var Profile70B = Profile{
	Name:             "70b",
	PrefillStep:      11 * time.Millisecond,  // 11 to 13 ms; the lower end, since no sampling runs in the step
	DecodeStep:       13 * time.Millisecond,  // llm-d, 37-capacity: 13 ms between tokens when idle; the upper end of the range
	PerPromptToken:   100 * time.Microsecond, // splitwise's measurements, H100 TP4: 8.6 to 10.2k tok/s
	PairPicos:        1600,                   // attention FLOPs
	PerSeq:           20 * time.Microsecond,
	PerKVToken:       36 * time.Nanosecond, // 13 ms + 461k * 36 ns = 29.6 ms: llm-d's 28 ms at a full cache
	Overhead:         overhead,
	TokenBytes:       320 << 10,
	KVTokens:         461_376, // llm-d, 37-capacity: as published
	BlockTokens:      blockTokens,
	MaxBatchedTokens: maxBatchedTokens,
	MaxSeqs:          maxSeqs,
}

// ProfileNames lists the names of Profiles, for help texts and errors.
const ProfileNames = "8b, 32b or 70b (dense); qwen3-30b, gpt-oss-120b, deepseek-v3 or qwen3-coder-480b (experts); qwen3.5-397b (experts, linear attention)"

// Profiles returns the profiles that users can select by name, the dense ones first.
func Profiles() []Profile {
	return []Profile{Profile8B, Profile32B, Profile70B, ProfileQwen30B, ProfileGPTOSS120B, ProfileDeepSeekV3, ProfileQwen3Coder480B, ProfileQwen397B}
}

// ProfileNamed returns the one of Profiles with that name, or an error that lists the names.
func ProfileNamed(name string) (Profile, error) {
	for _, p := range Profiles() {
		if p.Name == name {
			return p, nil
		}
	}
	return Profile{}, fmt.Errorf("profile %q: want %s", name, ProfileNames)
}

// withDefaults fills in the limits that must not be zero. Costs may be zero, since a test that
// counts blocks needs no timing.
func (p Profile) withDefaults() Profile {
	if p.BlockTokens <= 0 {
		p.BlockTokens = blockTokens
	}
	if p.MaxBatchedTokens <= 0 {
		p.MaxBatchedTokens = maxBatchedTokens
	}
	if p.MaxSeqs <= 0 {
		p.MaxSeqs = maxSeqs
	}
	if p.KVTokens < p.BlockTokens {
		p.KVTokens = p.BlockTokens
	}
	p.Drafts = max(p.Drafts, 0)
	return p
}

func (p Profile) blocksFor(tokens int) int { return (tokens + p.BlockTokens - 1) / p.BlockTokens }

// promptCost is the work of n prompt tokens that follow ctx tokens.
func (p Profile) promptCost(n, ctx int) time.Duration {
	n64, pairs := int64(n), int64(n)*int64(ctx)+int64(n)*int64(n)/2
	return time.Duration(n64)*p.PerPromptToken + time.Duration(pairs*p.PairPicos/1000)
}

// StepTime is the time of a step without prompts, in which the given number of sequences decode.
// contextTokens is the sum of their contexts.
func (p Profile) StepTime(sequences, contextTokens int) time.Duration {
	tokens := sequences * (1 + p.Drafts)
	return p.decodeCost(tokens, contextTokens) + p.ExpertsCost(tokens)
}

// TokensPerStep is how many tokens a step generates for one sequence on average: 1 without drafts.
func (p Profile) TokensPerStep() float64 { return 1 + float64(p.Drafts)/2 }

// decodeCost returns the time of a step that decodes the given number of tokens, without the cost
// of experts. kv is the total context length of its sequences.
func (p Profile) decodeCost(tokens, kv int) time.Duration {
	return p.DecodeStep + time.Duration(tokens)*p.PerSeq + time.Duration(kv)*p.PerKVToken
}

// ProfileQwen3Coder480B is Qwen3-Coder-480B in vLLM 0.28 on eight B200. Its steps and sizes come
// from the llm-d project's calibration of one such engine ("The KV Cache-Miss Tax", 2026-11-24).
// make gpu-fleet compares it with that project's runs of six.
var ProfileQwen3Coder480B = Profile{
	Name:           "qwen3-coder-480b",
	PrefillStep:    7300 * time.Microsecond,
	DecodeStep:     7300 * time.Microsecond,
	Experts:        6900 * time.Microsecond,
	ExpertsHalf:    13,
	PerPromptToken: 24 * time.Microsecond,
	PairPicos:      277, // a prompt of 131,072 tokens took 5.8 s
	PerKVToken:     4 * time.Nanosecond,
	Overhead:       overhead,
	// Fitted to the median TTFT of the lightest run, 1.16 s. It includes the client's and the
	// router's work.
	OverheadPerToken: 7500 * time.Nanosecond,
	// Estimated from the engines' time that the two heaviest runs leave unexplained. It did not
	// carry over to a second fleet.
	PerLoadedToken:     2500 * time.Nanosecond,
	TierBytesPerSecond: 200e9, // assumed: 25 GB/s for each GPU
	TierAsVLLM:         true,
	TokenBytes:         253_952,
	KVTokens:           3_403_712,
	BlockTokens:        blockTokens,
	MaxBatchedTokens:   maxBatchedTokens,
	MaxSeqs:            64,
}

// The profiles below are fitted to tables of steps that NVIDIA's aiconfigurator-core 0.12.0
// computes from kernels timed on GPUs (copyright NVIDIA Corporation, Apache-2.0). The tables have 1
// to 256 sequences, contexts of up to 65,536 tokens, and prompt chunks of up to 8,192. The sizes of
// the caches are that package's estimates. TestExpertProfilesGiveTheirSourcesSteps has samples.

// ProfileGPTOSS120B is gpt-oss-120b in vLLM on two H100. Its simulated cache has no sliding
// windows. A token takes 0.88 to 1.05 times as long as in 15 runs of real servers.
var ProfileGPTOSS120B = Profile{
	Name:             "gpt-oss-120b",
	PrefillStep:      3800 * time.Microsecond,
	DecodeStep:       3800 * time.Microsecond,
	Experts:          14_650 * time.Microsecond,
	ExpertsHalf:      48,
	PerPromptToken:   12_530 * time.Nanosecond,
	PairPicos:        289,
	PerSeq:           10_500 * time.Nanosecond,
	PerKVToken:       6 * time.Nanosecond,
	Overhead:         overhead,
	TokenBytes:       36 << 10, // 18 layers of full attention, 8 heads of 64
	KVTokens:         2_283_584,
	BlockTokens:      blockTokens,
	MaxBatchedTokens: maxBatchedTokens,
	MaxSeqs:          maxSeqs,
}

// ProfileQwen30B is Qwen3-30B-A3B in FP8, with SGLang's kernels on one H100. It was not compared
// with real servers.
var ProfileQwen30B = Profile{
	Name:             "qwen3-30b",
	PrefillStep:      3700 * time.Microsecond,
	DecodeStep:       3700 * time.Microsecond,
	Experts:          10_770 * time.Microsecond,
	ExpertsHalf:      16,
	PerPromptToken:   9640 * time.Nanosecond,
	PairPicos:        1273,
	PerSeq:           5400 * time.Nanosecond,
	PerKVToken:       33 * time.Nanosecond,
	Overhead:         overhead,
	TokenBytes:       96 << 10, // 48 layers, 4 heads of 128
	KVTokens:         407_856,
	BlockTokens:      blockTokens,
	MaxBatchedTokens: maxBatchedTokens,
	MaxSeqs:          maxSeqs,
}

// ProfileDeepSeekV3 is DeepSeek V3 with SGLang's kernels, tensor-parallel on eight H200. A token
// takes 0.88 to 1.17 times as long as in 15 runs of real servers.
var ProfileDeepSeekV3 = Profile{
	Name:             "deepseek-v3",
	PrefillStep:      7620 * time.Microsecond,
	DecodeStep:       7620 * time.Microsecond,
	Experts:          20_970 * time.Microsecond,
	ExpertsHalf:      24,
	PerPromptToken:   29_510 * time.Nanosecond,
	PairPicos:        3461,
	PerSeq:           34_400 * time.Nanosecond,
	PerKVToken:       18 * time.Nanosecond,
	Overhead:         overhead,
	TokenBytes:       70_272, // 61 layers, a latent vector of 576
	KVTokens:         489_712,
	BlockTokens:      blockTokens,
	MaxBatchedTokens: maxBatchedTokens,
	MaxSeqs:          maxSeqs,
}

// ProfileQwen397B is Qwen3.5-397B-A17B in FP8, with SGLang's kernels on eight H200. The package
// also has 15 runs of real SGLang 0.5.9 servers, whose tokens took 1.37 times as long at the
// median. So all costs are 1.37 times the costs in the table. A token then takes 0.81 to 1.2 times
// as long as in 14 of those runs, and 0.62 times in one. The runs' first tokens came later than its
// own.
var ProfileQwen397B = Profile{
	Name:             "qwen3.5-397b",
	PrefillStep:      7340 * time.Microsecond,
	DecodeStep:       7340 * time.Microsecond,
	Experts:          23_660 * time.Microsecond,
	ExpertsHalf:      48,
	PerPromptToken:   25_050 * time.Nanosecond,
	PairPicos:        126,
	PerSeq:           21_200 * time.Nanosecond,
	PerKVToken:       5 * time.Nanosecond,
	Overhead:         overhead,
	TokenBytes:       30 << 10, // 15 layers of full attention, 2 heads of 256
	KVTokens:         5_224_800,
	BlockTokens:      blockTokens,
	MaxBatchedTokens: maxBatchedTokens,
	MaxSeqs:          maxSeqs,
	Attention:        LinearAttention,
}

// ProfileDeepSeekV3Rank is one of eight equally busy data-parallel ranks of DeepSeek V3 on eight
// H200. It is meant for a Lockstep whose Shared is 0.72, the experts' part of its prefill, so
// ProfileNamed does not offer it.
var ProfileDeepSeekV3Rank = Profile{
	Name:             "deepseek-v3-rank",
	PrefillStep:      20_090 * time.Microsecond,
	DecodeStep:       20_090 * time.Microsecond,
	Experts:          9720 * time.Microsecond,
	ExpertsHalf:      3,
	PerPromptToken:   243_100 * time.Nanosecond,
	PairPicos:        27_850,
	PerSeq:           247_300 * time.Nanosecond,
	PerKVToken:       29 * time.Nanosecond,
	Overhead:         overhead,
	TokenBytes:       ProfileDeepSeekV3.TokenBytes,
	KVTokens:         380_496,
	BlockTokens:      blockTokens,
	MaxBatchedTokens: maxBatchedTokens / 8,
	MaxSeqs:          maxSeqs,
}

// ExpertsCost is the time to read the experts that a step of the given number of tokens uses,
// beyond the experts of its first token.
func (p Profile) ExpertsCost(tokens int) time.Duration {
	if tokens <= 1 {
		return 0
	}
	further := time.Duration(tokens - 1)
	return p.Experts * further / (further + time.Duration(max(p.ExpertsHalf, 0)))
}

// WithRandomExperts returns p with the timing of a random mixture of experts. Its cache and limits
// stay. Each cost comes from a range a little wider than the range of gpt-oss-120b, qwen3-30b and
// deepseek-v3, and a quarter of the results use speculative decoding with 1 to 3 drafts.
func (p Profile) WithRandomExperts(chance *rand.Rand) Profile {
	between := func(low, high float64) float64 { return low * math.Pow(high/low, chance.Float64()) }
	times := func(d time.Duration, low, high float64) time.Duration {
		return time.Duration(float64(d) * between(low, high))
	}
	p.Name = "experts"
	p.DecodeStep = times(time.Millisecond, 3, 10)
	p.PrefillStep = p.DecodeStep
	p.Experts = times(p.DecodeStep, 2, 4.5)
	p.ExpertsHalf = int(between(12, 64))
	p.PerPromptToken = times(p.DecodeStep, 0.002, 0.005)
	p.PairPicos = int64(float64(p.PerPromptToken) * between(0.02, 0.15))
	p.PerSeq = times(p.DecodeStep, 0.001, 0.005)
	p.PerKVToken = times(time.Nanosecond, 5, 40)
	p.Drafts = 0
	if chance.IntN(4) == 0 {
		p.Drafts = 1 + chance.IntN(3)
	}
	return p
}
