package benchmark

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"kvca/bench/sim/engine"
	"kvca/bench/sim/plan"
	"kvca/bench/sim/recording"
	"kvca/internal/quantile"
)

// fleet describes the engines by their medians, and by the shortest context.
type fleet struct {
	engines, ranks int
	// cacheTokens and slots are per engine, and 0 if they are unknown.
	cacheTokens, slots int
	contextTokens      int
	// layout is the cache layout of the engine with the median cache.
	layout recording.Layout
	// prefillSpeed and decodeSpeed are tokens a second.
	prefillSpeed, decodeSpeed float64
	batchSpeeds               plan.BatchSpeeds
	bytesPerToken             float64
	// overhead is a short prompt's time to its first token, and sharedStep the time per token of a
	// few requests at once.
	overhead, sharedStep time.Duration
	hasCaches            bool
}

// These shares limit how much of an engine the sessions use. With them, the contexts fit the caches
// if each is cached only once, and the engines keep up even with a balancer that never hits the
// cache.
const (
	cacheShare   = 0.6  // of its cache
	prefillShare = 0.25 // of a side's time in a round, to compute them all once
	contextShare = 0.85 // of its context, since lengths in tokens are estimates
	// turnsPerRound is how many turns a session should get through on idle engines.
	turnsPerRound = 8
	// These bound the sessions of one engine or rank, unless it has fewer slots.
	minEngineSessions, maxEngineSessions = 4, 64
	// unknownCacheSessions bounds them where the size of the cache is unknown.
	unknownCacheSessions = 8
)

func (f fleet) allRanks() int { return f.engines * f.ranks }

func fleetOf(checks []EngineCheck) fleet {
	f := fleet{
		engines:       len(checks),
		ranks:         quantile.Of(checks, 0.5, func(c EngineCheck) int { return max(c.Ranks, 1) }),
		cacheTokens:   quantile.Of(checks, 0.5, func(c EngineCheck) int { return c.CacheTokens }),
		slots:         quantile.Of(checks, 0.5, func(c EngineCheck) int { return c.Slots }),
		prefillSpeed:  quantile.Of(checks, 0.5, func(c EngineCheck) float64 { return c.PrefillSpeed }),
		decodeSpeed:   quantile.Of(checks, 0.5, func(c EngineCheck) float64 { return c.DecodeSpeed }),
		bytesPerToken: quantile.Of(checks, 0.5, func(c EngineCheck) float64 { return c.bytesPerToken }),
		overhead:      quantile.Of(checks, 0.5, func(c EngineCheck) time.Duration { return c.overhead }),
		sharedStep:    quantile.Of(checks, 0.5, func(c EngineCheck) time.Duration { return c.sharedStep }),
		hasCaches:     slices.ContainsFunc(checks, func(c EngineCheck) bool { return c.RepeatHits }),
		contextTokens: checks[0].usableContext(),
	}
	for _, c := range checks {
		f.contextTokens = min(f.contextTokens, c.usableContext())
		f.batchSpeeds = append(f.batchSpeeds, c.BatchSpeeds...)
		if c.CacheTokens == f.cacheTokens {
			f.layout = c.Layout
		}
	}
	return f
}

// sessionCheckpoints is how many checkpoints a session keeps in a hybrid model's cache: its latest,
// and for a while the one before.
const sessionCheckpoints = 1.5

// heldTokens returns how many tokens of sessions with the given mean context a cache holds, or 0 if
// its size is unknown. cacheTokens is the size that the engine has logged. With linear attention or
// sliding windows, that size is accurate only for the longest prompts, since checkpoints take
// memory too. For example, if a pool has 400,000 tokens and a session's checkpoints take 2,000, it
// holds 240,000 tokens of sessions with 3,000 each.
func heldTokens(cacheTokens int, l recording.Layout, contextTokens int) int {
	if l.MaxCheckpoints > 0 {
		return min(cacheTokens, max(int(float64(l.MaxCheckpoints)/sessionCheckpoints), 1)*contextTokens)
	}
	kind, _ := l.Kind()
	checkpoint := cmp.Or(l.CheckpointTokens, kind.InVLLM(engine.Profile{}, 0).CheckpointTokens()) // no engine reports a window's length
	if checkpoint == 0 {
		return cacheTokens
	}
	beyondContext := int(sessionCheckpoints*float64(checkpoint)) + l.BlockTokens // the last blocks are partly empty
	return max(max(l.PoolTokens, cacheTokens)*contextTokens/(contextTokens+beyondContext), 1)
}

// heldTokens returns the cached tokens of one engine.
func (f fleet) heldTokens(contextTokens int) int {
	return heldTokens(f.cacheTokens, f.layout, max(contextTokens, 1))
}

// budgetTokens returns how many tokens one rank's sessions of that mean context should have
// together.
func (f fleet) budgetTokens(contextTokens int, sideTime time.Duration) int {
	tokens := prefillShare * sideTime.Seconds() * f.prefillSpeed
	if f.cacheTokens > 0 {
		tokens = min(tokens, cacheShare*float64(f.heldTokens(contextTokens)/f.ranks))
	}
	return int(tokens)
}

// sessions returns how many sessions of that mean context fit the fleet.
func (f fleet) sessions(contextTokens int, sideTime time.Duration) int {
	ranks := f.allRanks()
	n := min(ranks*f.budgetTokens(contextTokens, sideTime)/contextTokens, ranks*maxEngineSessions, f.engines*cmp.Or(f.slots, MaxSessions))
	if f.cacheTokens == 0 {
		n = min(n, ranks*unknownCacheSessions)
	}
	return min(max(n, ranks), MaxSessions)
}

// longestRequest returns the most tokens that a request may have, including its response.
func (f fleet) longestRequest() int { return int(contextShare * float64(f.contextTokens)) }

// tokensWritten returns how many tokens an idle engine generates for one request in that time.
func (f fleet) tokensWritten(d time.Duration) int { return int(d.Seconds() * f.decodeSpeed) }

func (f fleet) bytes(tokens int) int { return max(int(float64(tokens)*f.bytesPerToken), 1) }

// planFlags describe the fleet to `kvca plan`, for which each rank is an engine.
func (f fleet) planFlags() string {
	flags := fmt.Sprintf("--backends %d --prefill-speed %.0f --decode-speed %.1f", f.allRanks(), f.prefillSpeed, f.decodeSpeed)
	if len(f.batchSpeeds) > 0 {
		flags += " --batch-speeds " + f.batchSpeeds.String()
	}
	if f.cacheTokens > 0 {
		flags += fmt.Sprintf(" --cache-tokens %d", f.cacheTokens/f.ranks)
	}
	if kind, isKnown := f.layout.Kind(); isKnown {
		flags += " --attention " + kind.String()
	}
	return flags
}
