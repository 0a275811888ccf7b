package backend

import "time"

// peakPeriod is the least time for which a recentPeak keeps a value. It keeps none for twice as long.
const peakPeriod = time.Minute

// recentPeak is the highest of the recent values of a figure that is never negative.
type recentPeak struct {
	began             time.Time // the current period
	current, previous float64
}

func (p *recentPeak) add(value float64, now time.Time) {
	p.age(now)
	p.current = max(p.current, value)
}

func (p *recentPeak) value(now time.Time) float64 {
	p.age(now)
	return max(p.current, p.previous)
}

func (p *recentPeak) age(now time.Time) {
	switch age := now.Sub(p.began); {
	case age >= 2*peakPeriod:
		*p = recentPeak{began: now}
	case age >= peakPeriod:
		*p = recentPeak{began: p.began.Add(peakPeriod), previous: p.current}
	}
}
