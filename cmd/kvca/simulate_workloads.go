package main

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"time"

	"kvca/bench/sim/trace"
)

// workloads are the generators, which take a seed and a speed factor. Each keeps eight 70b backends
// (32b for ladder73) busy.
var workloads = map[string]func(seed uint64, speed float64) *trace.Trace{
	"tenants":  tenants,
	"ladder37": func(seed uint64, speed float64) *trace.Trace { return ladder(trace.Ladder37, 10, seed, speed) },
	"ladder73": func(seed uint64, speed float64) *trace.Trace { return ladder(trace.Ladder73, 10, seed, speed) },
	"burst":    burst,

	"long-answers":  func(seed uint64, speed float64) *trace.Trace { return longAnswers(trace.SharedPrompts, seed, speed) },
	"one-document":  func(seed uint64, speed float64) *trace.Trace { return longAnswers(trace.SharedDocument, seed, speed) },
	"long-sessions": longSessions,
	"rollouts":      rollouts,
}

func workloadNames() []string { return slices.Sorted(maps.Keys(workloads)) }

// tenants is conversations of twenty tenants, each with a system prompt of its own.
func tenants(seed uint64, speed float64) *trace.Trace {
	return trace.Tenants(trace.TenantOptions{
		Name: "tenants", Seed: seed, Tenants: 20, SystemTokens: 8000, Rate: 3 * speed, Duration: 10 * time.Minute,
	})
}

// ladder is a rung of llm-d's ladders, at rate requests a second.
func ladder(o trace.LadderOptions, rate float64, seed uint64, speed float64) *trace.Trace {
	o.Seed, o.Rate, o.Duration = seed, rate*speed, 2*time.Minute
	return trace.Ladder(o)
}

// burst is fewer conversations, and two hundred questions about one long document
// within two seconds.
func burst(seed uint64, speed float64) *trace.Trace {
	return trace.Burst(trace.BurstOptions{
		Name: "burst", At: time.Minute, Over: 2 * time.Second, Requests: int(200 * speed),
		PrefixTokens: 12_000, QuestionTokens: 200, OutputTokens: 200,
		Background: trace.TenantOptions{Seed: seed, Tenants: 20, SystemTokens: 8000, Rate: 2 * speed, Duration: 3 * time.Minute},
	})
}

// longAnswers is single questions after shared prompts, for the same time at any speed.
func longAnswers(o trace.LongAnswerOptions, seed uint64, speed float64) *trace.Trace {
	o.Seed = seed
	o.Rate *= speed
	o.Requests = scaled(o.Requests, speed)
	return trace.LongAnswers(o)
}

// longSessions is agents that all run from the start.
func longSessions(seed uint64, speed float64) *trace.Trace {
	o := trace.BusySessions
	o.Seed = seed
	o.Sessions = scaled(o.Sessions, speed)
	return trace.LongSessions(o)
}

// rollouts is a batch that is sent together.
func rollouts(seed uint64, speed float64) *trace.Trace {
	o := trace.RolloutBatch
	o.Seed = seed
	o.Prompts = scaled(o.Prompts, speed)
	return trace.Rollouts(o)
}

// scaled is a count times the speed, and at least 1.
func scaled(n int, speed float64) int { return max(int(math.Round(float64(n)*speed)), 1) }

// keepFirst truncates a trace to a number of requests, in whole sessions; 0 keeps all.
func keepFirst(t *trace.Trace, limit int) error {
	if limit == 0 {
		return nil
	}
	requests := 0
	for i := range t.Sessions {
		if requests += len(t.Sessions[i].Requests); requests > limit {
			t.Sessions = t.Sessions[:i]
			break
		}
	}
	if len(t.Sessions) == 0 {
		return fmt.Errorf("the first session has more than %d requests: want a greater --limit", limit)
	}
	return nil
}
