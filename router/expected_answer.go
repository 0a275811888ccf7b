package router

import (
	"time"

	"kvca/router/internal/estimate"
	"kvca/state/cbr"
)

// reasoningTokens is the guess for the answers to a large group of samples, which are mostly rollouts of a reasoning model.
const reasoningTokens = 2000

func (q *Request) class() estimate.PromptClass {
	return estimate.ClassOf(q.Bytes, q.Phase == cbr.FollowUp)
}

// expectedAnswer returns how many tokens the request's answer is expected to have, and what the request adds to each
// step halfway through it, in bytes of CBR.
func (m *model) expectedAnswer(req *Request, now time.Duration) (tokens, contextBytes float64) {
	if req.Work != WorkAnswer {
		return 0, 0
	}
	tokens = m.Answers.Expected(estimate.Query{Class: req.class(), Limit: req.MaxOutputTokens, StepSeconds: m.StepSeconds(), Now: now})
	return tokens, float64(req.Bytes) + tokens*m.BytesPerToken()/2
}

// findSamples sets samples. Call it before claims raise the fan, since those count all that share the prompt's beginning.
func (q *selection) findSamples() {
	q.samples = 0
	blocks := len(q.req.Chain)
	if q.req.Work == WorkAnswer && q.req.Phase != cbr.FollowUp && q.walk.Divergence < blocks && q.longest >= int64(blocks*q.router.cfg.BlockSize) {
		q.samples = int(q.walk.Fan[blocks-1]) + 1
	}
}

// sampleTokens is cost.Request.SampleTokens. Before answers have ended, long ones are assumed only as far as a group has
// a second sample for each backend. Copies then serve two samples each, which halves the price of a wrong guess.
func (q *selection) sampleTokens(m *model) float64 {
	if q.samples == 0 {
		return 0
	}
	guess := reasoningTokens * min(m.Samples()/float64(len(q.states))-1, 1)
	return m.Answers.Expected(estimate.Query{Class: q.req.class(), Limit: q.req.MaxOutputTokens, Guess: guess})
}
