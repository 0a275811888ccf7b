package rival

import (
	"cmp"
	"slices"

	"kvca/bench/sim/engine"
)

// batch is the requests in flight at one engine, as the oracle sees them. Its times are in seconds.
type batch struct {
	Internals
	tier      TieredEngine // nil for an engine that can't have a CPU tier
	sequences []*sequence
}

// Internals are what only the oracle sees of an engine.
type Internals struct {
	// Profile has the engine's true costs and limits.
	Profile engine.Profile
	// Steps returns how many steps the engine has counted. It may lag behind, and must never
	// decrease.
	Steps func() uint64
}

// sequence is one request of a batch.
type sequence struct {
	prompt, output int     // tokens
	prefill        float64 // seconds
	decoding       bool
	firstStep      uint64 // the engine's step count at the first token
}

// newBatches returns an empty batch for each engine.
func newBatches(cfg *Config) []batch {
	batches := make([]batch, len(cfg.Engines))
	for i := range batches {
		batches[i].Internals = Internals{Profile: engine.Profile70B, Steps: func() uint64 { return 0 }}
		if cfg.Internals != nil {
			batches[i].Internals = cfg.Internals[i]
		}
		batches[i].tier, _ = cfg.Engines[i].(TieredEngine)
	}
	return batches
}

// add adds a request that has novel tokens to compute.
func (b *batch) add(r *Request, novel int) *sequence {
	s := &sequence{prompt: r.PromptTokens, output: r.OutputTokens, prefill: b.prefillTime(r.PromptTokens, novel)}
	b.sequences = append(b.sequences, s)
	return s
}

func (b *batch) startDecoding(s *sequence) {
	s.decoding = true
	s.firstStep = b.Steps()
}

func (b *batch) remove(s *sequence) {
	b.sequences = slices.DeleteFunc(b.sequences, func(other *sequence) bool { return other == s })
}

// progress returns the tokens of context and the tokens left to generate at an engine's step.
func (s *sequence) progress(step uint64) (context, left int) {
	generated := 0
	if s.decoding {
		generated = min(int(step-s.firstStep), s.output)
	}
	return s.prompt + generated, s.output - generated
}

// prefillTime is the time to compute the last novel tokens of a prompt.
func (b *batch) prefillTime(prompt, novel int) float64 {
	pairs := float64(novel) * (float64(prompt) - float64(novel)/2)
	return float64(novel)*b.Profile.PerPromptToken.Seconds() + pairs*float64(b.Profile.PairPicos)/1e12
}

// loadTime returns the total delay that loading the given tokens from the CPU tier causes to a new
// request and to the others.
func (b *batch) loadTime(tokens int) float64 {
	if tokens == 0 {
		return 0
	}
	stall := float64(tokens) * b.Profile.PerLoadedToken.Seconds()
	return b.tier.LoadTime(tokens).Seconds() + stall*float64(1+len(b.sequences))
}

// prefillsAhead returns the prefill time of the requests that have no first token yet.
func (b *batch) prefillsAhead() float64 {
	sum := 0.0
	for _, s := range b.sequences {
		if !s.decoding {
			sum += s.prefill
		}
	}
	return sum
}

// stepShare returns the time that one request with the given context length adds to a step.
func (b *batch) stepShare(context int) float64 {
	return b.Profile.PerSeq.Seconds() + float64(context)*b.Profile.PerKVToken.Seconds()
}

// decodeTime returns the total time that decoding a request adds to its own response and to the
// others.
func (b *batch) decodeTime(r *Request) float64 {
	step := b.Steps()
	experts := b.Profile.ExpertsCost(len(b.sequences) + 1)
	addedExperts := (experts - b.Profile.ExpertsCost(len(b.sequences))).Seconds()
	sum := float64(r.OutputTokens) * ((b.Profile.DecodeStep + experts).Seconds() + b.stepShare(r.PromptTokens+r.OutputTokens/2))
	for _, s := range b.sequences {
		context, left := s.progress(step)
		shared := min(left, r.OutputTokens)
		sum += float64(shared) * (addedExperts + b.stepShare(context+shared/2) + b.stepShare(r.PromptTokens+shared/2))
	}
	return sum
}

// waitForRoom is the time until enough requests have ended for one more to run. promptTokens are
// the distinct tokens of all prompts, the new one included.
func (b *batch) waitForRoom(promptTokens int) float64 {
	step := b.Steps()
	excessTokens := promptTokens - b.Profile.KVTokens
	stepTime := (b.Profile.DecodeStep + b.Profile.ExpertsCost(len(b.sequences))).Seconds()
	for _, s := range b.sequences {
		context, _ := s.progress(step)
		excessTokens += context - s.prompt
		if s.decoding {
			stepTime += b.stepShare(context)
		}
	}
	excessRequests := 0
	if b.Profile.MaxSeqs > 0 {
		excessRequests = len(b.sequences) + 1 - b.Profile.MaxSeqs
	}
	return stepTime * float64(b.stepsToFree(excessTokens, excessRequests))
}

// stepsToFree returns the number of steps after which the given numbers of tokens and requests have
// left the batch.
func (b *batch) stepsToFree(tokens, requests int) int {
	if tokens <= 0 && requests <= 0 {
		return 0
	}
	step := b.Steps()
	slices.SortStableFunc(b.sequences, func(x, y *sequence) int {
		_, xLeft := x.progress(step)
		_, yLeft := y.progress(step)
		return cmp.Compare(xLeft, yLeft)
	})
	steps := 0
	for _, s := range b.sequences {
		if tokens <= 0 && requests <= 0 {
			break
		}
		context, left := s.progress(step)
		tokens -= context
		requests--
		steps = left
	}
	return steps
}
