package admissiontest

import "slices"

// resource is something of which an engine can run out.
type resource int

const (
	memory resource = iota
	slots
	prefill
	resources // the number of resources
)

func (r resource) String() string { return [...]string{"memory", "slots", "prefill"}[r] }

// fullRank is an estimate for a rank that is saturated with identical requests. It is used to size
// a draw, and to weigh prompt tokens against output tokens.
type fullRank struct {
	sequences float64 // that run at once
	scarce    resource
	margin    float64 // the second-tightest resource's limit, as a multiple of the tightest

	// These are the seconds of the rank's time that one prompt, one output token and one whole
	// request use.
	promptSeconds, tokenSeconds, requestSeconds float64
	answerSeconds                               float64 // the latency of a request
}

func estimateFull(f fleet, s shape) fullRank {
	limits := sequenceLimits(f, s)
	sorted := slices.Sorted(slices.Values(limits))
	r := fullRank{sequences: max(sorted[0], 1), scarce: resource(slices.Index(limits, sorted[0])), margin: sorted[1] / sorted[0]}
	p := f.Profile
	own := float64(s.prompt + s.picture)
	context := own + float64(s.document+s.answer/2)
	r.promptSeconds = own * (p.PerPromptToken.Seconds() + (own/2+float64(s.document))*float64(p.PairPicos)/1e12)
	checked := float64(1 + p.Drafts)
	step := p.DecodeStep + p.ExpertsCost(int(checked*r.sequences))
	r.tokenSeconds = (step.Seconds()/r.sequences + checked*p.PerSeq.Seconds() + context*p.PerKVToken.Seconds()) / p.TokensPerStep()
	r.requestSeconds = r.promptSeconds + float64(s.choices*s.answer)*r.tokenSeconds
	r.answerSeconds = r.requestSeconds * r.sequences / float64(s.choices)
	return r
}

// sequenceLimits returns how many concurrent sequences each resource of a rank allows. The limit
// for prefill comes from the token budget of a step.
func sequenceLimits(f fleet, s shape) []float64 {
	p := f.Profile
	own := (s.prompt + s.picture) / s.choices
	free := p.KVTokens - s.document*s.documents/f.engines
	held := own + s.answer/2 + p.BlockTokens/2
	switch c := f.Checkpoints; {
	case c.StateSlots > 0: // recurrent states have their own pool, which limits the slots
	case c.Groups > 0:
		held += c.Groups * p.BlockTokens
		if c.Blocks > 1 { // sliding windows
			held += c.Groups * min(own, c.Blocks*p.BlockTokens)
		}
	case f.kind == llamaCpp: // slots share no blocks
		free = p.KVTokens
		held = s.document + s.prompt + s.picture + s.answer/2
	}
	return []float64{
		memory:  float64(free) / float64(held),
		slots:   float64(p.MaxSeqs),
		prefill: float64(p.MaxBatchedTokens*s.answer) / float64(own+s.answer),
	}
}

// estimateCPU returns roughly the CPU seconds needed to simulate one second of such requests on the
// saturated fleet.
func estimateCPU(f fleet, s shape) float64 {
	const perRequest, perPromptToken, perOutputToken = 500e-6, 0.12e-6, 0.8e-6
	request := perRequest + perPromptToken*float64(s.document+s.prompt+s.picture) + perOutputToken*float64(s.choices*s.answer)
	return f.allRanks() * request / estimateFull(f, s).requestSeconds
}
