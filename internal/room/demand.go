package room

import "cmp"

// Demand is what a request asks of any engine.
type Demand struct {
	// Prompt is the length of its prompt. HasMedia says that a part of that is a fixed guess for pictures or sound.
	Prompt   int64
	HasMedia bool
	// Limit is the client's for each answer, in tokens; 0 is none.
	Limit int64
	// Sequences is at least 1.
	Sequences int64
	Rank      Rank
	Forecast  Forecast
	// BytesPerToken is its model's, above 0. It is an assumption unless an answer has taught it.
	BytesPerToken      float64
	KnowsBytesPerToken bool
}

// Layout is how an engine hands out its KV memory. The zero value takes just what is needed.
type Layout struct {
	// BlockTokens is the step in which a sequence takes memory.
	BlockTokens int
	// StateTokens is what each sequence of a hybrid model takes beside its tokens.
	StateTokens int
	// FailsWhenFull is as in Engine. The sequences of such an engine share nothing.
	FailsWhenFull bool
}

// NeedOn returns the request's need on an engine that has nothing of it. Its Prefill is left to the caller.
func (d *Demand) NeedOn(l Layout) Need {
	if l.FailsWhenFull {
		return d.price(l, d.mostPromptTokens(), max(float64(d.Limit), d.Forecast.MostTokens))
	}
	return d.price(l, d.promptTokens(), d.Forecast.PeakTokens)
}

// HeldOn is NeedOn with the memory that the request holds on average over its time, for which its tenant pays.
func (d *Demand) HeldOn(l Layout) Need { return d.price(l, d.promptTokens(), d.Forecast.HeldTokens) }

// TruePrefill corrects so much prefill by the size that the tenant's media have had.
func (d *Demand) TruePrefill(prefill int64) int64 {
	return int64(float64(prefill) * d.promptTokens() * d.BytesPerToken / float64(max(d.Prompt, 1)))
}

// promptTokens goes by the model's ratio for a text, so that all requests count a shared prefix alike.
func (d *Demand) promptTokens() float64 {
	if d.HasMedia && d.Forecast.TokensPerByte > 0 {
		return float64(d.Prompt) * d.Forecast.TokensPerByte
	}
	return float64(d.Prompt) / d.BytesPerToken
}

// mostPromptTokens takes each byte for a token while nothing says better.
func (d *Demand) mostPromptTokens() float64 {
	unknown := 1.0
	if d.KnowsBytesPerToken && !d.HasMedia {
		unknown = 1 / d.BytesPerToken
	}
	return float64(d.Prompt) * cmp.Or(d.Forecast.MostTokensPerByte, unknown)
}

// price counts whole blocks. The sequences share those before the prompt's last, and each has the rest and a state of its own.
func (d *Demand) price(l Layout, promptTokens, answerTokens float64) Need {
	prompt, block := max(int64(promptTokens), 1), int64(max(l.BlockTokens, 1))
	inLastBlock := (prompt-1)%block + 1
	shared := prompt - inLastBlock
	if l.FailsWhenFull {
		shared *= d.Sequences
	}
	bytes := func(tokens int64) int64 { return int64(float64(tokens) * d.BytesPerToken) }
	return Need{
		Prompt:    bytes(shared + d.Sequences*(block+int64(l.StateTokens))),
		Answer:    bytes(d.Sequences * ((inLastBlock + int64(answerTokens) - 1) / block * block)),
		Sequences: d.Sequences,
		Rank:      d.Rank,
	}
}
