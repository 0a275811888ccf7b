package session

import (
	"cmp"
	"time"
)

const (
	// answerWorth is how much of a hold one answer makes up for. Agents that evict each other get an answer less often than that.
	answerWorth = 40 * time.Second
	// maxLead bounds how far a good stay puts a session ahead, as a negative Place.Lag: 20 answers.
	maxLead = 20 * answerWorth
	// lagStep is the difference in Place.Lag that sets two residents apart. By a finer one, those that find their prompts would give
	// way to those that miss them.
	lagStep = 6 * answerWorth
)

// lagAfter returns the session's Lag at a later record of its place.
func (p *Place) lagAfter(next *Place) time.Duration {
	lag := p.Lag
	if p.Stage == Waiting {
		lag += max(next.At-p.At, 0)
	}
	if next.Stage == Paused {
		lag -= answerWorth
	}
	return max(lag, -maxLead)
}

// Lags reports whether the session's answers have not made up for its holds.
func (p *Place) Lags() bool { return p.Lag > 0 }

func (p *Place) lagSteps() time.Duration { return (max(p.Lag, 0) + lagStep - 1) / lagStep }

// isPreferredTo reports whether a resident keeps its place in preference to another one.
//
// Say 18 holds end together, and the cache has room for 14. Four sessions give way after one turn, and must not be the same four next
// time. So the one that lags more is preferred. Of two that lag alike it is the one that entered later, since the engine evicts the
// other's prompt first. Without a lag, each session's stay is in proportion to its size, which is what its return costs.
func (p *Place) isPreferredTo(other *Place, now time.Duration) bool {
	byStay := cmp.Compare(p.stayPerByte(now), other.stayPerByte(now))
	if p.Lags() {
		byStay = cmp.Compare(other.Since, p.Since)
	}
	return cmp.Or(cmp.Compare(other.lagSteps(), p.lagSteps()), byStay, cmp.Compare(p.ID, other.ID)) < 0
}

func (p *Place) stayPerByte(now time.Duration) float64 {
	return float64(now-p.Since) / float64(p.Bytes+1)
}
