package trace

import "time"

// RolloutOptions describes a batch of reinforcement learning: several samples of each prompt, as
// separate requests, with long answers.
type RolloutOptions struct {
	Name string
	Seed uint64

	// Prompts is the number of groups, and Samples the number of requests in each.
	Prompts int
	Samples int
	// Lanes is how many requests the client keeps under way. 0 sends all of them, a millisecond apart.
	Lanes int

	// SystemTokens begin every prompt. PromptTokens is the mean of a group's own part, log-normal.
	SystemTokens int
	PromptTokens int
	// MedianAnswerTokens is the median of log-normal answers, which end at 16,000 tokens. Half of the
	// variance is the group's: a hard prompt has long answers in all its samples.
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
	// spreadRollouts is the standard deviation of the logarithm of an answer's length, both between
	// groups and within one.
	spreadRollouts = 0.7
)

// Rollouts has each sample in a session of its own, group after group.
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
