package fleet

import (
	"cmp"
	"math"
)

// Capacity returns b's description, completed by what answers have taught of it and of a model.
func (f *Fleet) Capacity(b *Backend, m *Model) Capacity {
	c := *Described(b)
	c.Tokens = CacheTokens(b)
	c.Slots = publishSlots(b)
	c.Kind = cmp.Or(c.Kind, Sourced[CacheKind]{CacheBlocks, FromDefault})
	c.GPUTokens = b.gpuTokens()
	switch {
	case c.Kind.Value != CacheBlocks && c.Kind.Value != CacheCheckpoints:
	case HasTiers(b):
		c.Kind = Sourced[CacheKind]{CacheTiers, FromTraffic}
	case c.Kind.Value == CacheCheckpoints:
		c.GPUTokens = c.Tokens.Value
	}
	speed := m.PrefillSpeed()
	slowness := m.SlownessOf(b, f.tables.Now())
	c.Prefill = Count(int(speed.Value/slowness/m.BytesPerToken()), speed.From)
	if Slowness(b) == 1 && slowness > 1 {
		c.Slowness = slowness
	}
	c.AnswerTokens = roundedCount(m.Answers.Mean())
	c.ContextPerPrefill = roundedCount(1/m.Snapshot().ContextShare, m.KnowsSteps())
	return c
}

// roundedCount is an estimate as a count of at least 1.
func roundedCount(value float64, learned bool) Sourced[int] {
	n := max(int(math.Round(value)), 1)
	if learned {
		return Count(n, FromTraffic)
	}
	return Count(n, FromDefault)
}
