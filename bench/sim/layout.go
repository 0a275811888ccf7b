package sim

import (
	"math/rand/v2"
	"slices"

	"kvca/bench/sim/engine"
	"kvca/bench/sim/trace"
	"kvca/proxy/kvindex/kvevent"
	"kvca/router/fleet"
)

// Layout is the kind of attention of the engines' model. It has the values of engine.Attention.
type Layout int

const (
	// FullAttention lets a hit end with any block.
	FullAttention = Layout(engine.FullAttention)
	// LinearAttention is Qwen3.5's layout. In vLLM it has three groups of linear layers, and blocks
	// of 512 tokens, unless Profile.States has other sizes.
	LinearAttention = Layout(engine.LinearAttention)
	// SlidingWindow is Gemma's: five groups of layers with a window of 1,024 tokens.
	SlidingWindow = Layout(engine.SlidingWindow)
)

// EngineLayout returns how each engine arranges its cache. Its Profile.KVTokens is the whole pool,
// which is larger than Config.Profile.KVTokens if checkpoints take a part of it.
func (c Config) EngineLayout() engine.Layout {
	p := c.Profile
	p.BlockTokens = trace.UnitTokens
	if c.SGLang {
		return engine.Attention(c.Layout).InSGLang(p, 0)
	}
	return engine.Attention(c.Layout).InVLLM(p, 0)
}

// layoutFacts describe the cache of a run's engines.
type layoutFacts struct{ engine.Layout }

func (c *Config) newLayoutFacts() *layoutFacts { return &layoutFacts{c.EngineLayout()} }

func (l *layoutFacts) blockTokens() int { return l.Profile.BlockTokens }

// unitsOf returns how many units the given blocks cover, rounded to the nearest. A block of 544
// tokens, for example, is not a whole number of units.
func (l *layoutFacts) unitsOf(blocks int) int {
	return (blocks*l.blockTokens() + trace.UnitTokens/2) / trace.UnitTokens
}

// blockNames returns the names of an engine's blocks, given the names of the trace's units. A block
// has the name of its last unit.
func (l *layoutFacts) blockNames(units []uint64) []uint64 {
	if l.blockTokens() == trace.UnitTokens {
		return units
	}
	names := make([]uint64, 0, len(units)*trace.UnitTokens/l.blockTokens()+1)
	for end := l.unitsOf(1); end <= len(units); end = l.unitsOf(len(names) + 1) {
		names = append(names, units[end-1])
	}
	return names
}

// requestBlocks returns the block names of a prompt, and of the blocks that its response fills. A
// trace has names only for responses that a later prompt repeats. With checkpoints, the other
// responses get names derived from id, which is unique in a run, because a response's end decides
// where a state is saved.
func (l *layoutFacts) requestBlocks(r *trace.Request, id uint64) (prompt, answer []uint64) {
	if l.Groups == 0 {
		return r.Names, r.Answer
	}
	all := l.blockNames(slices.Concat(r.Names, r.Answer))
	names := rand.NewPCG(id, 0)
	for len(all) < (r.PromptTokens+r.OutputTokens)/l.blockTokens() {
		all = append(all, names.Uint64())
	}
	promptBlocks := r.PromptTokens / l.blockTokens()
	return all[:promptBlocks], all[promptBlocks:]
}

// describe converts the capacity that an engine with full attention would report into the capacity
// that it reports with this layout.
func (l *layoutFacts) describe(told *fleet.Capacity) {
	if l.Groups == 0 {
		return
	}
	told.Kind = fleet.Sourced[fleet.CacheKind]{Value: fleet.CacheCheckpoints, From: fleet.FromEngine}
	told.Layout = fleet.Layout{BlockTokens: l.blockTokens(), Checkpoints: true, MaxCheckpoints: l.StateSlots}
	if l.StateSlots == 0 {
		told.Layout.PoolTokens = l.Profile.KVTokens
	}
	if l.Blocks == 1 { // the metrics don't report a window's length
		told.Layout.CheckpointTokens = l.CheckpointTokens()
	}
	told.GPUTokens = l.ReportedTokens()
	told.Tokens.Value = told.GPUTokens
}

// describeTier adds what an engine with this layout reports about a CPU tier of the given size. The
// tier has copies of the GPU's blocks, so a tier that is smaller than the GPU cache adds nothing.
func (l *layoutFacts) describeTier(told *fleet.Capacity, blocks int) {
	if tokens := l.ToldTierTokens(blocks); tokens > told.GPUTokens {
		told.Kind.Value = fleet.CacheTiers
		told.Tokens.Value = tokens
	}
}

// event returns a stored or removed change as the event that vLLM would publish, without its
// tokens.
func (l *layoutFacts) event(c *engine.Change) *kvevent.Event {
	e := &kvevent.Event{Kind: kvevent.Removed, Group: c.Group, Hashes: c.Hashes}
	if c.Kind == engine.Stored {
		e.Kind = kvevent.Stored
		e.Stored.Hashes = c.Hashes
		e.Stored.Parent, e.Stored.HasParent = c.Parent, c.HasParent
		e.Stored.BlockSize = l.blockTokens()
	}
	e.SpecKind, e.Window = l.GroupKind(c.Group, l.blockTokens())
	return e
}
