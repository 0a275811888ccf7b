// Package tokentime measures a stream's time per token, for status, metrics, findings, canary
// comparisons and the router's estimates.
//
// While a stream runs, its tokens are estimated from its events. At its end the engine counts them,
// but that count may include reasoning that was hidden before the first text. Say a stream is
// silent for 9 s, shows 100 tokens in 1 s, and the engine counts 1,000. A token has then taken
// 10 ms, and not 1 ms. Without the silence, all 1,000 must have been generated in that second.
//
// The package has no clock and no lock. All moments count from the same origin, and all tokens
// belong to one choice.
package tokentime

import (
	"math"
	"time"
)

const (
	// heldTokens or more in one piece of a stream have been held back, for example by the parser of
	// tool calls.
	heldTokens = 8
	// quickestToken is less than an engine takes. Held tokens that arrive sooner were generated
	// before the stream's first output.
	quickestToken = time.Millisecond
)

// Later counts the tokens after a stream's first ones, and the time that they took.
type Later struct {
	Tokens int64
	Took   time.Duration
}

// Mean returns the time per token, or 0 without tokens.
func (l Later) Mean() time.Duration {
	if l.Tokens <= 0 {
		return 0
	}
	return l.Took / time.Duration(l.Tokens)
}

// Meter measures one stream. The zero value has seen nothing.
type Meter struct {
	// writesFrom is the earliest moment of the engine's first token. isExact says that it is that
	// very moment.
	writesFrom time.Duration
	isExact    bool
	// The time counts from start, when the stream had its first tokens. At the time latest, it had
	// the tokens that were shown.
	start, latest time.Duration
	first, shown  float64
	hasOutput     bool
}

// NoteSent records when the request was sent to the engine.
func (m *Meter) NoteSent(at time.Duration) { m.writesFrom = at }

// NoteFirstToken records when the engine has generated its first token, shown or hidden. Only the
// first call counts.
func (m *Meter) NoteFirstToken(at time.Duration) {
	if !m.isExact {
		m.writesFrom = at
		m.isExact = true
	}
}

// Add records the estimate of all tokens so far, for each piece from the stream's first output on.
// That output may have no text, such as the name of a tool. A silence counts only once its tokens
// arrive.
func (m *Meter) Add(tokens float64, at time.Duration) Later {
	if !m.hasOutput || tokens > m.shown {
		if m.startsAt(tokens, at) {
			m.start = at
			m.first = tokens
		}
		m.hasOutput = true
		m.latest = at
		m.shown = tokens
	}
	return Later{Tokens: int64(math.Round(m.shown - m.first)), Took: m.latest - m.start}
}

// startsAt reports whether the time before a piece says nothing about its tokens.
func (m *Meter) startsAt(tokens float64, at time.Duration) bool {
	switch added := tokens - m.shown; {
	case !m.hasOutput:
		return true
	case added < heldTokens:
		return m.shown == 0 // hidden reasoning may have come before the first text
	default:
		return m.shown == m.first && float64(at-m.start) < added*float64(quickestToken)
	}
}

// Correct returns the result for a stream that ends with the engine's count. byText is how many
// tokens its text could well have. A stream without text, such as one of token ids, uses the count.
//
// It has two estimates of the tokens after the first ones. One uses the text that was shown. The
// other spreads the engine's count evenly over the whole time of generation, and takes the part
// since start. The second holds if the moment of the first token is known, and otherwise the larger
// of the two counts.
func (m *Meter) Correct(counted, byText float64, at time.Duration) Later {
	if !m.hasOutput || at <= m.start {
		return Later{}
	}
	took := at - m.start
	// The first tokens are an estimate, whose error must not count as later tokens.
	later := counted - 1
	if m.shown > 0 {
		shown := min(counted, byText)
		later = min(shown*(1-m.first/m.shown), later)
	}
	atEvenPace := (counted - 1) * float64(took) / float64(max(at-m.writesFrom, took))
	if m.isExact || later < atEvenPace {
		later = atEvenPace
	}
	if later < 0.5 {
		return Later{}
	}
	return Later{Tokens: int64(math.Round(later)), Took: took}
}

// First returns the estimate of the tokens that came before the later ones.
func (m *Meter) First() float64 { return m.first }
