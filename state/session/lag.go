package session

import "time"

// answerWorth is how much queueing one response makes up for. Agents that evict each other get a response less often than that.
const answerWorth = 40 * time.Second

// lagAfter returns the session's Lag at a later record of its place.
func (p *Place) lagAfter(next *Place) time.Duration {
	lag := p.Lag
	if p.Stage == Waiting {
		lag += max(next.At-p.At, 0)
	}
	if next.Stage == Paused {
		lag -= answerWorth
	}
	return max(lag, 0)
}
