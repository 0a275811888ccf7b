package engine

import (
	"math"
	"math/rand/v2"
	"time"
)

// The profiles of this file are fitted to tables of steps that NVIDIA's aiconfigurator-core 0.12.0 computes from kernels timed on
// GPUs (copyright NVIDIA Corporation, Apache-2.0). The tables have 1 to 256 sequences, contexts of up to 65,536 tokens, and prompt
// chunks of up to 8,192. The sizes of the caches are that package's estimates. TestExpertProfilesGiveTheirSourcesSteps has samples.

// ProfileGPTOSS120B is gpt-oss-120b in vLLM on two H100. Its simulated cache has no sliding windows. A token takes 0.88 to 1.05
// times as long as in 15 runs of real servers.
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

// ProfileQwen30B is Qwen3-30B-A3B in FP8, with SGLang's kernels on one H100. It was not compared with real servers.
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

// ProfileDeepSeekV3 is DeepSeek V3 with SGLang's kernels, tensor-parallel on eight H200. A token takes 0.88 to 1.17 times as long
// as in 15 runs of real servers.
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

// ProfileDeepSeekV3Rank is one of eight equally busy data-parallel ranks of DeepSeek V3 on eight H200. It is meant for a Lockstep
// whose Shared is 0.72, the experts' part of its prefill, so ProfileNamed does not offer it.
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

// ExpertsCost is the time to read the experts that a step of so many tokens uses, beyond those of its first token.
func (p Profile) ExpertsCost(tokens int) time.Duration {
	if tokens <= 1 {
		return 0
	}
	further := time.Duration(tokens - 1)
	return p.Experts * further / (further + time.Duration(max(p.ExpertsHalf, 0)))
}

// WithRandomExperts returns p with the timing of a random mixture of experts. Its cache and limits stay. Each cost comes from a
// range a little wider than that of the three named mixtures, and a quarter of the results check 1 to 3 drafts.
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
