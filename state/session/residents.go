package session

import (
	"math"
	"time"
)

// fadeTimes are the idle times after which a session counts 37 % towards Residents. The table keeps a sum for each,
// since a rollout's turns are seconds apart and a person's are minutes.
var fadeTimes = [...]time.Duration{2400 * time.Millisecond, 9400 * time.Millisecond, 37500 * time.Millisecond, 150 * time.Second, 10 * time.Minute}

// Residents sums up the sessions of one backend. Each counts less the longer it is idle.
type Residents struct {
	Sessions float64
	Bytes    float64 // of CBR
	// Generation is the backend's generation that the sums belong to.
	Generation uint64
}

func (r *Residents) add(turn *Turn, weight float64) {
	if turn.Generation > r.Generation {
		*r = Residents{Generation: turn.Generation}
	}
	if turn.Generation == r.Generation {
		r.Sessions = max(r.Sessions+weight*min(float64(turn.Bytes)/FullBytes, 1), 0)
		r.Bytes = max(r.Bytes+weight*float64(turn.Bytes), 0)
	}
}

// residentSums are the residents of all backends for one of fadeTimes. All sums are as of the time base, so that
// reading thousands of them takes one exponential.
type residentSums struct {
	byBackend []Residents // indexed by Turn.Slot
	base      time.Duration
}

// count adds a turn to its backend's residents, or with the sign -1 takes it away.
func (t *Table) count(turn *Turn, sign float64) {
	for i, fadeTime := range fadeTimes {
		sums := &t.residents[i]
		if missing := int(turn.Slot) + 1 - len(sums.byBackend); missing > 0 {
			sums.byBackend = append(sums.byBackend, make([]Residents, missing)...)
		}
		if turn.At-sums.base > fadeTime { // before new weights would grow beyond a float's precision
			scale(sums.byBackend, fade(turn.At-sums.base, fadeTime))
			sums.base = turn.At
		}
		sums.byBackend[turn.Slot].add(turn, sign*fade(sums.base-turn.At, fadeTime))
	}
}

func fade(idle, fadeTime time.Duration) float64 { return math.Exp(-float64(idle) / float64(fadeTime)) }

func scale(residents []Residents, factor float64) {
	for i := range residents {
		residents[i].Sessions *= factor
		residents[i].Bytes *= factor
	}
}

// Residents is ResidentsWithin ten minutes.
func (t *Table) Residents(scratch []Residents, except Key, now time.Duration) []Residents {
	return t.ResidentsWithin(scratch, except, fadeTimes[len(fadeTimes)-1], now)
}

// ResidentsWithin returns the residents of all backends by Turn.Slot, in the memory of scratch. Backends beyond the
// result's end have none. The session except is left out. A session counts 37 % once it has been idle for about
// fadeTime: within a factor of two, from 2.4 seconds to ten minutes.
func (t *Table) ResidentsWithin(scratch []Residents, except Key, fadeTime, now time.Duration) []Residents {
	i := 0
	for i < len(fadeTimes)-1 && fadeTime > 2*fadeTimes[i] {
		i++
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	sums := &t.residents[i]
	scratch = append(scratch[:0], sums.byBackend...)
	if e := t.byKey[except]; e != nil {
		turn := e.Value.(*Turn)
		scratch[turn.Slot].add(turn, -fade(sums.base-turn.At, fadeTimes[i]))
	}
	scale(scratch, fade(now-sums.base, fadeTimes[i]))
	return scratch
}
