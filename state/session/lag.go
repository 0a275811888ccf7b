package session

import "time"

// answerWorth is the queueing time that one response compensates for. Without session admission, agents that evict each
// other wait longer than this for each response.
const answerWorth = 40 * time.Second

// lagAfter returns the session's Lag as of next, a later record of the same place. Time in the queue adds to the lag,
// and each response subtracts answerWorth.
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
