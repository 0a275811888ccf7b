package trace

import (
	"time"
)

// RolloutOptions describes a batch of reinforcement learning: several samples of each prompt, as
// separate requests, with long responses. A rollout, or sample, is one attempt at a prompt.
type RolloutOptions struct {
	Name string
	Seed uint64

	// Prompts is the number of groups, and Samples the number of requests in each.
	Prompts int
	Samples int
	// Lanes is how many requests the client keeps in flight. 0 sends all of them, a millisecond
	// apart.
	Lanes int

	// SystemTokens begin every prompt. PromptTokens is the mean of a group's own part, log-normal.
	SystemTokens int
	PromptTokens int
	// MedianAnswerTokens is the median of the log-normal response lengths, which are capped at
	// 16,000 tokens. Half of the variance is between groups: a hard prompt has long responses in
	// all its samples.
	MedianAnswerTokens int
}

// RolloutBatch is 768 requests that are sent together. They fill the caches of eight engines of
// the 32B profile.
var RolloutBatch = RolloutOptions{
	Name: "rollouts", Prompts: 96, Samples: 8, SystemTokens: 2000, PromptTokens: 1500, MedianAnswerTokens: 2000,
}

const (
	// rolloutGap is the time that the client takes to send one request.
	rolloutGap = time.Millisecond
	// spreadRollouts is the standard deviation of the logarithm of a response's length, both
	// between groups and within one.
	spreadRollouts = 0.7
)

// Rollouts generates the workload, with each sample in a separate session, group after group.
func Rollouts(o RolloutOptions) *Trace {
	t := &Trace{Name: o.Name, Lanes: o.Lanes}
	for group := range o.Prompts {
		serial := uint64(group) + 1
		d := seeded(o.Seed, serial)
		var p text
		p.message(systemKind, o.SystemTokens)
		p.message(mix(questionKind, o.Seed, serial), d.size(max(o.PromptTokens, 1)))
		median := d.logNormal(float64(o.MedianAnswerTokens), spreadRollouts)
		for range o.Samples {
			r := p.request(answerTokens(d.logNormal(median, spreadRollouts)))
			t.Sessions = append(t.Sessions, Session{Start: time.Duration(len(t.Sessions)) * rolloutGap, Requests: []Request{r}})
		}
	}
	return t
}

// RolloutStepOptions describes steps of reinforcement learning. A step has groups of samples, and
// the samples of a group begin with one prompt. The client sends a whole step at once, and the next
// step when the last response has ended.
type RolloutStepOptions struct {
	Name string
	Seed uint64

	// Steps is the number of steps. Each has Groups groups of Samples samples.
	Steps, Groups, Samples int
	// Turns is 1 for samples of a single request. Above 1, each sample is an episode of an agent,
	// with session headers. It has a first request, and one more for each tool call. Turns is then
	// about the median number of those calls.
	Turns int

	// SystemTokens begin every prompt. MedianPromptTokens is the median of a group's own part,
	// which is log-normal.
	SystemTokens       int
	MedianPromptTokens int

	// MedianAnswerTokens is the median of the log-normal response lengths. MaxAnswerTokens caps
	// them, and is each request's max_tokens.
	MedianAnswerTokens int
	MaxAnswerTokens    int
	// OmitsMaxTokens leaves max_tokens out of the requests, so the gateway has no hint of a
	// response's length.
	OmitsMaxTokens bool
	// GroupSpread is the standard deviation of the logarithm of a response's length between groups:
	// a hard prompt has long responses in all its samples.
	GroupSpread float64
}

var (
	// ReasoningSteps are three steps of 512 single, long responses, for eight engines of the 32B
	// profile.
	ReasoningSteps = RolloutStepOptions{
		Name: "rollout-steps", Steps: 3, Groups: 32, Samples: 16, Turns: 1, SystemTokens: 1000, MedianPromptTokens: 1000,
		MedianAnswerTokens: 1500, MaxAnswerTokens: 24_000, GroupSpread: 0.9,
	}
	// EpisodeGroups is one step of episodes with long prompts. The prompts alone are several times
	// the caches of two engines of the 32B profile.
	EpisodeGroups = RolloutStepOptions{
		Name: "episode-groups", Steps: 1, Groups: 48, Samples: 6, Turns: 10, SystemTokens: 1000, MedianPromptTokens: 30_000,
		MedianAnswerTokens: 250, MaxAnswerTokens: 3000, GroupSpread: 0.3,
	}
)

const (
	// trainingPause is the time between two steps.
	trainingPause = time.Minute
	// spreadInGroup is the standard deviation of the logarithm of a response's length within a
	// group, and also of a group's prompt and an episode's turns.
	spreadInGroup = 0.5
)

// RolloutSteps generates the workload, with a stage for each step and a session for each sample.
func RolloutSteps(o RolloutStepOptions) *Trace {
	t := &Trace{Name: o.Name, Pause: trainingPause}
	for step := range o.Steps {
		first := len(t.Sessions)
		if step > 0 {
			t.Stages = append(t.Stages, first)
		}
		for group := range o.Groups {
			serial := uint64(step*o.Groups + group)
			d := seeded(o.Seed, ^serial)
			var prompt text
			prompt.message(systemKind, o.SystemTokens)
			// hotKind is only a seed for the content. Mixed with serial, it gives each group a
			// prompt of its own.
			prompt.message(mix(hotKind, o.Seed, serial), d.tokens(float64(o.MedianPromptTokens), spreadInGroup, defaultMaxTokens/2))
			medianAnswer := d.logNormal(float64(o.MedianAnswerTokens), o.GroupSpread)
			for range o.Samples {
				start := time.Duration(len(t.Sessions)-first) * rolloutGap
				sample := newSpeaker(o.Seed, uint64(len(t.Sessions))+1, start, prompt)
				t.Sessions = append(t.Sessions, o.play(sample, medianAnswer))
			}
		}
	}
	return t
}

// play generates the requests of one sample.
func (o RolloutStepOptions) play(s *speaker, medianAnswer float64) Session {
	d := s.draw
	toolCalls := 0
	if o.Turns > 1 {
		s.named() // its requests get session headers
		toolCalls = d.tokens(float64(o.Turns), spreadInGroup, 4*o.Turns)
	}
	s.turn(0, 0, d.tokens(medianAnswer, spreadInGroup, o.MaxAnswerTokens))
	for range toolCalls {
		// The tool runs for 0.5 to 120 s, with a heavy tail (Pareto, shape 1.3). Its result has a
		// median of 600 tokens, a spread of 0.8 in the logarithm, and 8,000 tokens at most. The
		// model's next response follows.
		s.turn(seconds(d.pareto(0.5, 1.3, 120)), d.tokens(600, 0.8, 8000), d.tokens(medianAnswer, spreadInGroup, o.MaxAnswerTokens))
	}
	if !o.OmitsMaxTokens {
		for i := range s.session.Requests {
			s.session.Requests[i].MaxOutputTokens = o.MaxAnswerTokens
		}
	}
	return *s.session
}
