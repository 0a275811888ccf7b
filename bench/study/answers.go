package study

import (
	"time"

	"kvca/bench/sim"
	"kvca/bench/trace"
)

// answerSetups are the workloads in which decoding takes most of the time.
var answerSetups = []setup{
	longAnswers,
	place{"long-answers", "32b"}.play(0.3, 1500),
	place{"long-answers", "70b"}.play(1, 0),
	place{"long-answers", "8b"}.play(2, 0),
	place{"one-document", "32b"}.play(1, 0),
	place{"added-for-decoding", "8b"}.play(1, 0).with(halfAddedAt(30 * time.Second)),
	place{"added-for-cache", "8b"}.play(1, 0).with(halfAddedAt(time.Minute)),
	place{"rollouts-together", "32b"}.play(1, 0),
	place{"rollouts-in-lanes", "32b"}.play(256, 0),
}

var longAnswers = place{"long-answers", "32b"}.play(1, 0)

// halfAddedAt starts with half of the backends, and adds the others at a time.
func halfAddedAt(at time.Duration) func(*setup) {
	return func(s *setup) { s.Disturb = sim.AddBackends(s.Backends/2, s.Backends, at) }
}

// generateAnswers returns a workload of answerSetups, or nil for any other name.
func generateAnswers(k traceKey) *trace.Trace {
	answers, sessions, rollouts := trace.SharedPrompts, trace.BusySessions, trace.RolloutBatch
	sessions.Seed, rollouts.Seed = k.seed, k.seed
	switch k.workload {
	case "one-document":
		answers = trace.SharedDocument
		fallthrough
	case "long-answers":
		answers.Seed = k.seed
		if k.limit > 0 {
			answers.Requests = k.limit
		}
		return trace.LongAnswers(answers)
	case "added-for-decoding":
		return trace.LongSessions(sessions)
	case "added-for-cache":
		sessions.Sessions *= 2
		return trace.LongSessions(sessions)
	case "rollouts-together":
		return trace.Rollouts(rollouts)
	case "rollouts-in-lanes":
		rollouts.Samples = 16
		rollouts.Lanes = 1 // the setup's rate replaces it
		return trace.Rollouts(rollouts)
	}
	return nil
}
