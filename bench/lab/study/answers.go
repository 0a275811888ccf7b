package study

import (
	"cmp"
	"time"

	"kvca/bench/lab/report"
	"kvca/bench/sim"
	"kvca/bench/sim/trace"
)

const (
	answersIntro = `Every policy on workloads in which decoding takes most of the time. The section "nodes" has them on
eight nodes.

* long-answers: single questions behind four system prompts of 12,288 tokens, 1.67 a second times the
  rate. Answers have 1,500 tokens at the median.
* one-document: the same at half that rate, all behind one document of 30,000 tokens.
* added-for-decoding: 56 sessions of 16,000 to 20,000 tokens start on four backends, whose caches hold
  them. Four more backends join after 30 s.
* added-for-cache: 112 such sessions outgrow the first four caches. The others join after a minute.
* rollouts-together: 96 prompts with 8 samples each, sent within a second. Answers have 2,000 tokens at the median.
* rollouts-in-lanes: 96 prompts with 16 samples each. The rate is the number of requests under way.`
	unstreamedIntro = `Answers come in one piece, so only Dynamo sees when a prefill ends. The first token arrives with the last.`
)

// answerSetups are the workloads in which decoding takes most of the time.
var answerSetups = []setup{
	longAnswers,
	scenario{"long-answers", "32b"}.play(0.3, 1500),
	scenario{"long-answers", "70b"}.play(1, 0),
	scenario{"long-answers", "8b"}.play(2, 0),
	scenario{"one-document", "32b"}.play(1, 0),
	addedForDecoding,
	scenario{"added-for-cache", "8b"}.play(1, 0).with(halfAddedAt(time.Minute)),
	scenario{"rollouts-together", "32b"}.play(1, 0),
	scenario{"rollouts-in-lanes", "32b"}.play(256, 0),
}

var (
	longAnswers      = scenario{"long-answers", "32b"}.play(1, 0)
	addedForDecoding = scenario{"added-for-decoding", "8b"}.play(1, 0).with(halfAddedAt(30 * time.Second))
)

func answers(r *runner, out *report.Writer) {
	for _, s := range answerSetups {
		compareAll(r, out, s)
		out.Printf("\n")
	}
}

func unstreamed(c *comparisons) {
	for _, streamed := range []setup{longAnswers, conversations.at(usualLoad)} {
		s := streamed.with(func(s *setup) { s.Unstreamed = true })
		c.add("from streams to answers in one piece", streamed, s)
		c.againstBest("", s)
	}
}

// halfAddedAt starts with half of the backends, and adds the others at a time.
func halfAddedAt(at time.Duration) func(*setup) {
	return func(s *setup) { s.Disturb = sim.AddBackends(s.Backends/2, s.Backends, at) }
}

// generateAnswers returns a workload of answerSetups or one of rollouts in steps, and nil for any other name.
func generateAnswers(k traceKey) *trace.Trace {
	switch k.workload {
	case "long-answers":
		return generateLongAnswers(trace.SharedPrompts, k)
	case "one-document":
		return generateLongAnswers(trace.SharedDocument, k)
	case "added-for-decoding":
		return generateSessions(k.seed, 56)
	case "added-for-cache":
		return generateSessions(k.seed, 112)
	case "rollouts-together":
		return generateRollouts(k.seed, 8, 0)
	case "rollouts-in-lanes":
		return generateRollouts(k.seed, 16, 1) // the setup's rate replaces the one lane
	case trace.ReasoningSteps.Name:
		return generateSteps(trace.ReasoningSteps, k.seed)
	case firstStep.Name:
		return generateSteps(firstStep, k.seed)
	case episodeSteps.Name:
		return generateSteps(episodeSteps, k.seed)
	case trace.EpisodeGroups.Name:
		return generateSteps(trace.EpisodeGroups, k.seed)
	}
	return nil
}

func generateLongAnswers(o trace.LongAnswerOptions, k traceKey) *trace.Trace {
	o.Seed = k.seed
	o.Requests = cmp.Or(k.limit, o.Requests)
	return trace.LongAnswers(o)
}

func generateSessions(seed uint64, sessions int) *trace.Trace {
	o := trace.BusySessions
	o.Seed = seed
	o.Sessions = sessions
	return trace.LongSessions(o)
}

func generateRollouts(seed uint64, samples, lanes int) *trace.Trace {
	o := trace.RolloutBatch
	o.Seed = seed
	o.Samples = samples
	o.Lanes = lanes
	return trace.Rollouts(o)
}

func generateSteps(o trace.RolloutStepOptions, seed uint64) *trace.Trace {
	o.Seed = seed
	return trace.RolloutSteps(o)
}
