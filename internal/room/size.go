package room

import "cmp"

// Size is what a request asks of any engine.
type Size struct {
	// Prompt is the length of its prompt. HasMedia says that a part of that is a fixed guess for pictures or sound.
	Prompt   int64
	HasMedia bool
	// Limit is the client's for each answer, in tokens; 0 is none.
	Limit int64
	// Sequences is at least 1.
	Sequences int64
	Rank      Priority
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
func (s *Size) NeedOn(l Layout) Need {
	if l.FailsWhenFull {
		return s.price(l, s.mostPromptTokens(), max(float64(s.Limit), s.Forecast.MostTokens))
	}
	return s.price(l, s.promptTokens(), s.Forecast.PeakTokens)
}

// HeldOn is NeedOn with the memory that the request holds on average over its time, for which its tenant pays.
func (s *Size) HeldOn(l Layout) Need { return s.price(l, s.promptTokens(), s.Forecast.HeldTokens) }

// TruePrefill corrects so much prefill by the size that the tenant's media have had.
func (s *Size) TruePrefill(prefill int64) int64 {
	return int64(float64(prefill) * s.promptTokens() * s.BytesPerToken / float64(max(s.Prompt, 1)))
}

// promptTokens goes by the model's ratio for a text, so that all requests count a shared prefix alike.
func (s *Size) promptTokens() float64 {
	if s.HasMedia && s.Forecast.TokensPerByte > 0 {
		return float64(s.Prompt) * s.Forecast.TokensPerByte
	}
	return float64(s.Prompt) / s.BytesPerToken
}

// mostPromptTokens takes each byte for a token while nothing says better.
func (s *Size) mostPromptTokens() float64 {
	unknown := 1.0
	if s.KnowsBytesPerToken && !s.HasMedia {
		unknown = 1 / s.BytesPerToken
	}
	return float64(s.Prompt) * cmp.Or(s.Forecast.MostTokensPerByte, unknown)
}

// price counts whole blocks. The sequences share those before the prompt's last, and each has the rest and a state of its own.
func (s *Size) price(l Layout, promptTokens, answerTokens float64) Need {
	prompt, block := max(int64(promptTokens), 1), int64(max(l.BlockTokens, 1))
	inLastBlock := (prompt-1)%block + 1
	shared := prompt - inLastBlock
	if l.FailsWhenFull {
		shared *= s.Sequences
	}
	bytes := func(tokens int64) int64 { return int64(float64(tokens) * s.BytesPerToken) }
	return Need{
		Prompt:    bytes(shared + s.Sequences*(block+int64(l.StateTokens))),
		Answer:    bytes(s.Sequences * ((inLastBlock + int64(answerTokens) - 1) / block * block)),
		Sequences: s.Sequences,
		Rank:      s.Rank,
	}
}
