package rival

import (
	"testing"
	"time"
)

// tieredEngine has a CPU tier, from which a token loads in a microsecond.
type tieredEngine struct {
	Engine
	tier *fakeEngine
}

func (e tieredEngine) CachedInTier(names []uint64) int { return e.tier.Cached(names) }
func (tieredEngine) LoadTime(tokens int) time.Duration {
	return time.Duration(tokens) * time.Microsecond
}

func holding(q *Request) *fakeEngine {
	e := &fakeEngine{held: make(map[uint64]bool)}
	for _, name := range q.Names {
		e.held[name] = true
	}
	return e
}

// inTierOf puts a prompt into a backend's CPU tier.
func inTierOf(backend int, q *Request) func(*Config) {
	return func(c *Config) { c.Engines[backend] = tieredEngine{c.Engines[backend], holding(q)} }
}

func TestRulesWithEventsFindAPromptInACPUTier(t *testing.T) {
	q := prompt(1, 100)
	for _, d := range designs {
		if d.counts == truth {
			t.Run(d.name, func(t *testing.T) { newRig(t, d.name, 3, inTierOf(2, q)).only(q, 2) })
		}
	}
}

func TestDynamoAndTheOraclePreferTheGPUToATier(t *testing.T) {
	q := prompt(1, 100)
	for _, name := range []string{"dynamo-events", "oracle"} {
		newRig(t, name, 3, inTierOf(2, q), func(c *Config) { c.Engines[1] = holding(q) }).only(q, 1)
	}
}

func TestSharedTierDoesNotHideTheGPUsContent(t *testing.T) {
	q := prompt(1, 100)
	onGPU := func(c *Config) { c.Engines[1], c.SharedTier = holding(q), true }
	for _, name := range []string{"llm-d-precise", "oracle"} {
		newRig(t, name, 2, onGPU, inTierOf(0, q), inTierOf(1, q)).only(q, 1)
	}
}

func TestAffinityTokensSetHowFarAPodMayFallBehind(t *testing.T) {
	q := prompt(1, 2)
	for tokens, want := range map[int]int{5 * unit: 1, 20 * unit: 0} {
		r := newRig(t, "llm-d-affinity", 2, func(c *Config) { c.AffinityTokens = tokens })
		r.teach(q, 0)
		r.load(0, 10)
		r.only(q, want)
	}
}
