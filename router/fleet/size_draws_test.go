package fleet_test

import (
	"flag"
	"fmt"
	"math"
	"math/rand/v2"
	"testing"

	"kvca/bench/sim/engine"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/router/fleet"
)

var firstSizeDraw = flag.Uint64("first-draw", 1001, "the first seed of TestStudyLearnedSizesAreNearTheTruth; the rule was made on those below 1000")

// sizeTolerance is the relative error that a learned cache size may have.
const sizeTolerance = 0.25

func TestStudyLearnedSizesAreNearTheTruth(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	const draws = 200
	near := 0
	for seed := range uint64(draws) {
		if playSizeDraw(t, drawCache(*firstSizeDraw+seed)) {
			near++
		}
	}
	t.Logf("%d of %d learned sizes are within %.0f %% of the truth", near, draws, 100*sizeTolerance)
	if near < draws*19/20 {
		t.Errorf("want 19 of 20")
	}
}

func TestStudyLearnedSizesOfTheFirstTwelveDraws(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	const draws = 12
	near := 0
	for seed := range uint64(draws) {
		if playSizeDraw(t, drawCache(1+seed)) {
			near++
		}
	}
	if near < draws-2 {
		t.Errorf("%d of %d learned sizes are within %.0f %% of the truth", near, draws, 100*sizeTolerance)
	}
}

// playSizeDraw reports whether the mean learned cache size of a scenario's engines is near the true
// size. It fails the test if an invariant is violated.
func playSizeDraw(t *testing.T, d *cacheDraw) (isNear bool) {
	f := newDrawnFleet(t, d)
	truth, learned := f.play(), 0.0
	for _, e := range f.engines {
		got := f.Capacity(e.backend, "m")
		learned += float64(got.Tokens.Value) / float64(d.engines)
		if d.tier == 0 && d.tells != tellsNothing && (got.Kind.Value == fleet.CacheTiers || got.Tokens.Value > d.layout.Profile.KVTokens) {
			t.Errorf("%v: %d tokens of the kind %s, for a pool of %d without a tier", d, got.Tokens.Value, got.Kind.Value, d.layout.Profile.KVTokens)
		}
	}
	f.stop()
	isNear = math.Abs(learned/truth-1) <= sizeTolerance
	if !isNear {
		t.Logf("%v: learned %.0f tokens, %.2f times the truth", d, learned, learned/truth)
	}
	return isNear
}

// whatIsTold is what the engines' metrics report about their caches.
type whatIsTold string

const (
	tellsAll          whatIsTold = "all sizes are told"
	tellsThereIsATier whatIsTold = "the tier has no size"
	tellsFirstTier    whatIsTold = "a disk has no size"
	tellsGPU          whatIsTold = "the tier is not told"
	tellsNothing      whatIsTold = "nothing is told"
)

// cacheDraw is a random scenario: a fleet and its traffic. Lengths are medians in tokens.
type cacheDraw struct {
	seed      uint64
	engines   int
	attention engine.Attention
	isSGLang  bool
	layout    engine.Layout
	tier      float64 // offloaded cache as a multiple of the GPU's pool; 0 for none
	tells     whatIsTold

	systems, system, first, added, answer int
	turns                                 float64
	// running is how many requests an engine runs on average. pause is the time between turns,
	// divided by the time that it takes to fill a cache.
	running, pause float64
	// reasoning is the fraction of a response that the next prompt omits. With inToolLoops, the
	// chat template drops it only at the next user message, as Qwen3's does.
	reasoning   float64
	inToolLoops bool
	// forcedTools is the fraction of follow-ups that force one tool. SGLang then omits the other
	// tools.
	forcedTools float64
}

func drawCache(seed uint64) *cacheDraw {
	r := rand.New(rand.NewPCG(seed, 0))
	between := func(low, high float64) float64 { return low * math.Pow(high/low, r.Float64()) }
	d := &cacheDraw{
		seed: seed, engines: 1 << r.IntN(3), attention: engine.Attention(r.IntN(3)), isSGLang: r.IntN(3) == 0, tells: tellsAll,
		systems: 1 + r.IntN(4), system: int(between(500, 5000)), first: int(between(500, 8000)), added: int(between(100, 1500)),
		answer: int(between(100, 2000)), turns: between(2, 8), running: between(1, 5), pause: between(0.1, 1),
	}
	profile, _ := engine.ProfileNamed("8b")
	profile.BlockTokens = 128
	profile.KVTokens = int(between(120_000, 300_000))
	profile.TierAsVLLM = !d.isSGLang
	d.layout = d.attention.InVLLM(profile, 0)
	if d.isSGLang {
		d.layout = d.attention.InSGLang(profile, 0)
	}
	if r.IntN(2) == 0 {
		d.tier = between(1.2, 6)
		d.tells = []whatIsTold{tellsAll, tellsAll, tellsThereIsATier, tellsFirstTier, tellsGPU}[r.IntN(5)]
	} else if d.attention == engine.FullAttention && r.IntN(3) == 0 {
		d.tells = tellsNothing
	}
	if r.IntN(2) == 0 {
		d.reasoning = between(0.2, 0.8)
		d.inToolLoops = r.IntN(2) == 0
	}
	if r.IntN(2) == 0 {
		d.forcedTools = between(0.05, 0.3)
	}
	return d
}

func (d *cacheDraw) String() string {
	return fmt.Sprintf("draw %d: %d × %s attention, SGLang %v, tier %.1f, %s; %d + %d tokens, answers of %d, %.1f turns, pause %.2f, reasoning %.1f (in loops %v), forced tools %.2f",
		d.seed, d.engines, d.attention, d.isSGLang, d.tier, d.tells, d.system, d.first, d.answer, d.turns, d.pause, d.reasoning, d.inToolLoops, d.forcedTools)
}

func (d *cacheDraw) tierBlocks() int { return int(d.tier * float64(d.layout.PoolBlocks())) }

// capacity is what a gateway reads from the engines' metrics.
func (d *cacheDraw) capacity() (c fleet.Capacity) {
	if d.tells == tellsNothing {
		return c
	}
	l := &d.layout
	c.Kind = fleet.Sourced[fleet.CacheKind]{Value: fleet.CacheBlocks, From: fleet.FromEngine}
	c.GPUTokens = l.ReportedTokens()
	c.Layout = fleet.Layout{BlockTokens: l.Profile.BlockTokens, Checkpoints: l.Groups > 0, MaxCheckpoints: l.StateSlots}
	if l.Groups > 0 {
		c.Kind.Value = fleet.CacheCheckpoints
	}
	if l.Groups > 0 && l.StateSlots == 0 {
		c.Layout.PoolTokens = l.Profile.KVTokens
	}
	if l.Blocks == 1 && l.StateSlots == 0 {
		c.Layout.CheckpointTokens = l.Groups * l.Profile.BlockTokens
	}
	tokens := c.GPUTokens
	switch d.tells {
	case tellsAll:
		tokens = max(tokens, l.ToldTierTokens(d.tierBlocks()))
	case tellsFirstTier:
		tokens = max(tokens, l.ToldTierTokens(d.tierBlocks()/3))
		c.HasFurtherTier = true
	}
	if d.tier > 0 && d.tells != tellsGPU {
		c.Kind.Value = fleet.CacheTiers
	}
	c.Tokens = fleet.Count(tokens, fleet.FromEngine)
	return c
}
