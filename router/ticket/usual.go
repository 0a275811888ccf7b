package ticket

import (
	"time"
)

// Pace is the usual time for one token of a model. A time is 0 until answers have shown it.
type Pace struct {
	// Prompt is for a token that is not cached, on the ticket's backend. Output is for a token of an answer, on an ordinary backend.
	Prompt, Output time.Duration
}

// UsualPace returns the pace that answers have shown so far of a ticket's model.
func (t *Ticket) UsualPace() Pace {
	// A prompt's tokens are computed together, so none takes longer than a step. That bound stands in while all prompts are too short to time.
	step := t.model.StepSeconds()
	prompt := step
	if rate, learned := t.model.PrefillRate(); learned {
		prompt = t.model.BytesPerToken() / rate
	}
	prompt *= t.model.SlownessOf(t.Backend, t.expectation.routedAt)
	return Pace{Prompt: time.Duration(prompt * float64(time.Second)), Output: time.Duration(step * float64(time.Second))}
}

// Backlog returns how many requests wait inside a ticket's engine: by its last scrape, or by its slots when the ticket was issued.
func (t *Ticket) Backlog() int64 { return max(t.Backend.LastWaiting(), t.timing.beyondSlots) }
