package admissiontest

import (
	"fmt"
	"time"

	"kvca/bench/sim/engine"
)

// The kinds of engines. All except SGLang and llama.cpp present themselves as vLLM.
const (
	dense      = "dense"
	fewSlots   = "few-slots" // the engine does not report its number of slots
	ranked     = "ranks"
	linear     = "linear" // large blocks, and a state for each sequence
	windows    = "windows"
	sglang     = "sglang"
	gaugesOnly = "gauges-only"
	noMetrics  = "no-metrics" // its backend entry sets slots and cache_tokens
	embedder   = "embedder"
	llamaCpp   = "llama.cpp"
)

// engineKinds is indexed by a seed's last digit, so ten seeds in a row have all kinds.
var engineKinds = []string{dense, fewSlots, ranked, linear, windows, sglang, gaugesOnly, noMetrics, embedder, llamaCpp}

// fleet is a set of identical engines.
type fleet struct {
	kind    string
	engines int
	// withAdapter is how many of them have the adapter.
	withAdapter int
	// prefillEngines is the number of additional prefill engines, and split is the value of
	// --split.
	prefillEngines int
	split          string
	// inLockstep makes the engines ranks of one model, which step together.
	inLockstep bool
	// setAttention sets attention, and loggedTokens, the cache size that such an engine logs.
	// Neither is set for the kinds linear and windows.
	attention    engine.Attention
	loggedTokens int
	engine.ServerConfig
}

// drawSpeed returns the profile of an engine that prefills 3,000 to 100,000 tokens per second. Its
// other costs come from the closest built-in profile.
func drawSpeed(d dice, kind string) engine.Profile {
	speed := oneOf(d, 5_000, 10_000, 15_000, 25_000, 50_000, 100_000)
	if kind == llamaCpp {
		speed = oneOf(d, 3_000, 5_000, 10_000)
	}
	p := engine.Profile70B
	switch {
	case speed >= 25_000:
		p = engine.Profile8B
	case speed >= 15_000:
		p = engine.Profile32B
	}
	perToken := time.Second / time.Duration(speed)
	p.PairPicos = p.PairPicos * int64(perToken) / int64(p.PerPromptToken)
	p.PerPromptToken = perToken
	p.DecodeStep *= oneOf[time.Duration](d, 1, 2)
	return p
}

func drawFleet(d dice, kind string, speed engine.Profile) fleet {
	f := fleet{kind: kind, engines: oneOf(d, 1, 2, 2, 2, 3, 4)}
	f.ServerConfig = engine.ServerConfig{Model: model, Profile: speed, Ranks: 1, MaxModelLen: 32_768}
	p := &f.Profile
	p.KVTokens = d.between(60, 400) * 1024
	p.MaxSeqs = oneOf(d, 64, 128, 256, 256, 1024)
	p.MaxBatchedTokens = 2048
	if f.speed() >= 10_000 {
		p.MaxBatchedTokens = oneOf(d, 2048, 8192)
	}
	f.specialize(d)
	return f
}

// specialize draws what is particular to the fleet's kind.
func (f *fleet) specialize(d dice) {
	switch p := &f.Profile; f.kind {
	case fewSlots:
		p.MaxSeqs = oneOf(d, 16, 32, 48)
	case ranked:
		f.Ranks = oneOf(d, 2, 4, 4, 8)
		f.engines = oneOf(d, 1, 2)
	case linear:
		p.BlockTokens = oneOf(d, 544, 784, 1600)
		p.KVTokens = d.between(120, 600) * p.BlockTokens
		p.PerKVToken /= 4
		f.Checkpoints = engine.Checkpoints{Groups: 3, Blocks: 1}
	case windows:
		p.BlockTokens = 64
		p.KVTokens *= 3
		p.PerKVToken /= 2
		f.Checkpoints = engine.Checkpoints{Groups: 5, Blocks: oneOf(d, 512, 1024) / p.BlockTokens}
	case sglang:
		p.MaxSeqs = oneOf(d, 48, 256, 2048)
		f.Ranks = oneOf(d, 1, 1, 2)
		f.SGLang = &engine.SGLang{TellsSlots: true}
	case embedder:
		f.NoKVCache = true
	case llamaCpp:
		p.KVTokens = oneOf(d, 8192, 8192, 16_384)
		p.MaxSeqs = 4
		p.MaxBatchedTokens = 2048
		f.MaxModelLen = p.KVTokens
		f.LlamaCpp = true
	}
}

// speed returns a rank's prefill tokens per second, not counting the cost of attention.
func (f fleet) speed() int { return int(time.Second / f.Profile.PerPromptToken) }

func (f fleet) allRanks() float64 { return float64(f.engines * f.Ranks) }

func (f fleet) String() string {
	p := f.Profile
	roles := ""
	if f.prefillEngines > 0 {
		roles = fmt.Sprintf(" split=%s prefill-engines=%d", f.split, f.prefillEngines)
	}
	if f.attention != engine.FullAttention {
		roles += fmt.Sprint(" hybrid attention=", f.attention)
	}
	timing := " no-experts"
	if p.Experts > 0 {
		timing = fmt.Sprintf(" experts growth=%v/%d drafts=%d", p.Experts.Round(time.Millisecond), p.ExpertsHalf, p.Drafts)
	}
	return fmt.Sprintf("%s engines=%dx%d speed=%d step=%v/%d kv=%d/%d slots=%d",
		f.kind+roles+timing, f.engines, f.Ranks, f.speed(), p.DecodeStep.Round(100*time.Microsecond), p.MaxBatchedTokens, p.KVTokens, p.BlockTokens, p.MaxSeqs)
}
