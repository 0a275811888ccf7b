package estimate

// DefaultPrefillRate, in bytes a second, holds until a model's is measured: 10,000 tokens, a large model
// on four GPUs.
const DefaultPrefillRate = 40_000

// Prefill measures the bytes a second that a backend of ordinary speed computes of one model.
type Prefill struct {
	// Reported is by the engine's own clock.
	Reported Rate
	// Long and Short are by the time to the first output, of long and of short prompts.
	Long, Short Rate
}

// PrefillRate returns the most exact of the measures that have samples, in bytes a second. learned is
// false if none has.
func (m *Model) PrefillRate() (rate float64, learned bool) {
	p := &m.Prefill
	for _, r := range [...]*Rate{&p.Reported, &p.Long, &p.Short} {
		if rate := r.Or(0); rate > 0 {
			return rate, true
		}
	}
	if fit := m.step.fit.Load(); fit != nil && fit.prefillRate > 0 {
		return fit.prefillRate, true
	}
	return DefaultPrefillRate, false
}
