package dialect

import (
	"kvca/internal/room"
	"kvca/router"
)

// Scheduler holds the figures that tell a wait for a slot from other waits.
type Scheduler struct {
	// Deferred is the part of Load.Waiting that waits for a KV transfer, an adapter or a grammar.
	Deferred float64
	// GeneratedTokens is the part of Load.Work that is no prompt.
	GeneratedTokens float64
	// FirstTokens counts the sequences whose prefill has ended.
	FirstTokens float64
	// HitTokens is the part of Load.Work that came from the prefix cache.
	HitTokens float64
	// StepPrefill and StepDecode are the tokens that the steps have computed. Only SGLang tells them.
	StepPrefill, StepDecode float64
}

// RoomSince returns what the router learns of an engine's room, given the previous reading. vLLM's Counters have a prompt at its
// first token. SGLang's have it only at the end of the answer.
func (l *Load) RoomSince(previous *Load) router.EngineMetrics {
	const most = 1 << 20                              // sequences
	waiting := max(l.Waiting-l.Scheduler.Deferred, 0) // others pass a deferred request
	m := router.EngineMetrics{Known: l.Known, Running: int64(min(l.Running, most)), Waiting: int64(min(waiting, most))}
	counted, ok := l.Counters.Since(previous.Counters)
	switch {
	case !ok:
	case l.CountsSteps && previous.CountsSteps:
		m.CountsPrefill = l.Counters.Prompt > 0
		m.ComputedTokens = counted.Prompt - counted.Hits
		m.PromptsFillSteps = l.progressSince(previous).PromptsFillSteps(l.Running)
	case l.Scheduler.StepPrefill > 0 && previous.Scheduler.StepPrefill > 0:
		m.CountsPrefill = true
		m.ComputedTokens = l.Scheduler.StepPrefill - previous.Scheduler.StepPrefill
		m.PromptsFillSteps = m.ComputedTokens*max(l.Running, 1) > room.BusyStepTokens*(l.Scheduler.StepDecode-previous.Scheduler.StepDecode)
	}
	m.ComputedTokens = min(max(m.ComputedTokens, 0), MaxCacheTokens)
	return m
}

// progressSince is for an engine that CountsSteps.
func (l *Load) progressSince(previous *Load) room.Progress {
	generated := l.Scheduler.GeneratedTokens - previous.Scheduler.GeneratedTokens
	return room.Progress{
		Prefill:     l.Work - previous.Work - (l.Scheduler.HitTokens - previous.Scheduler.HitTokens) - generated,
		Generated:   generated,
		FirstTokens: l.Scheduler.FirstTokens - previous.Scheduler.FirstTokens,
		CacheGrowth: (l.KVUsage - previous.KVUsage) * float64(l.CacheTokens),
	}
}

// addCount adds a sample that is not negative to a sum.
func addCount(sum *float64, rest []byte) {
	if v, ok := sample(rest); ok && v >= 0 {
		*sum += v
	}
}
