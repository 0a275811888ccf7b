package cluster

import (
	"math"
	"sync"

	"kvca/state/ledger"
)

// A lone request asks the cheapest owner, with the next owner's score as the bound. Requests that
// choose together would all ask the same owner, and all move on to the same next one. So each of
// them estimates its rivals and the score to which they will fill the backends. That is its bound,
// and it draws a backend in proportion to the room below it.
const (
	// A node may have chanceRivals requests at a time without a burst. Each further one stands for
	// rivalShare of a request at every node.
	chanceRivals = 2
	rivalShare   = 0.5
	// Under steady traffic, the loads lack the requests of up to staleFlushes flushes. Waiting does not
	// help there, so each refusal raises the estimate.
	staleFlushes = 2
	// A contested request accepts a score above the lowest by stepTolerance of its own load, or by
	// loadTolerance of the backend's. Less than a whole step keeps equal requests exactly even.
	stepTolerance = 0.25
	loadTolerance = 0.03
)

// goldenStep is 2^64 over the golden ratio. Its multiples cover the range evenly, however few.
const goldenStep = 0x9e3779b97f4a7c15

// alternative is a candidate that is as good as the cheapest one, apart from its load.
type alternative struct {
	score float64
	step  float64 // what one such request adds to the score
	owner int
}

// room returns how many requests an owner would grant here under a bound.
func (c alternative) room(bound float64) float64 { return max(math.Floor((bound-c.score)/c.step)+1, 0) }

// contenders are this node's requests that ask owners, as their number and their bytes.
type contenders struct {
	mu     sync.Mutex
	asking ledger.Load
	// entered is what began to ask in this beat and in the two before.
	entered [3]ledger.Load
}

func (c *contenders) enter(bytes int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, sum := range []*ledger.Load{&c.asking, &c.entered[0]} {
		sum.Active++
		sum.Novel += bytes
	}
}

func (c *contenders) leave(bytes int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.asking.Active--
	c.asking.Novel -= bytes
}

func (c *contenders) nextBeat() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.entered = [3]ledger.Load{{}, c.entered[0], c.entered[1]}
}

// count returns how many requests are asking, and how many began to in each of the last two beats.
// Requests of less than bytes count in part.
func (c *contenders) count(bytes int64) (asking, perBeat float64) {
	requests := func(sum ledger.Load) float64 { return min(float64(sum.Active), float64(sum.Novel)/float64(bytes)) }
	c.mu.Lock()
	defer c.mu.Unlock()
	return requests(c.asking), min(requests(c.entered[1]), requests(c.entered[2]))
}

// rivals estimates how many other requests of this size the loads here do not show yet. It errs on
// the low side: too few cost another call, too many an uneven load.
func (a *attempt) rivals(refusals int) float64 {
	asking, perBeat := a.loads.contenders.count(a.bytes)
	own, nodes := asking-1, float64(a.v.Size())
	inBurst := (own - chanceRivals) * rivalShare * nodes
	perFlush := (perBeat - chanceRivals) * nodes * float64(a.loads.cfg.FlushEvery) / float64(BeatEvery)
	return max(own, inBurst, staleFlushes*perFlush*float64(1+refusals), 0)
}

// spread returns the owner to ask and the bound, which is at most limit.
func (a *attempt) spread(refusals int, limit float64) (place int, bound float64) {
	cheapest, next := a.cheapestOwner()
	best := a.s.best[cheapest]
	lead := &a.o.Candidates[best.Index]
	ceiling := min(a.collectAlternatives(best.Index), limit)
	list, rivals := a.s.alternatives, a.rivals(refusals)
	if len(list) < 2 || rivals == 0 && refusals == 0 {
		return cheapest, min(next, ceiling)
	}
	step := a.step(lead)
	tolerance := max(stepTolerance*step, loadTolerance*(best.Score-lead.Cost))
	bound = min(max(fillLevel(list, rivals+1)-step, best.Score+tolerance), ceiling)
	if bound < next {
		return cheapest, min(next, ceiling)
	}
	return a.loads.drawOwner(list, bound), bound
}

// drawOwner returns the owner of an alternative, in proportion to their room. One must have room.
func (l *Loads) drawOwner(list []alternative, bound float64) (owner int) {
	total := 0.0
	for _, c := range list {
		total += c.room(bound)
	}
	point := total * float64(l.turn.Add(goldenStep)) / (1 << 64)
	for _, c := range list {
		owner = c.owner
		point -= c.room(bound)
		if point < 0 {
			break
		}
	}
	return owner
}

// collectAlternatives lists the alternatives to candidate best, itself included, and returns the
// least score of the other candidates that its owner is not offered.
func (a *attempt) collectAlternatives(best int) (ceiling float64) {
	s, lead := a.s, &a.o.Candidates[best]
	s.scores = a.loads.cfg.Ledger.Scores(a.o, s.scores[:0])
	s.alternatives = s.alternatives[:0]
	ceiling = math.Inf(1)
	for i := range a.o.Candidates {
		c := &a.o.Candidates[i]
		owner := a.v.owner(c.Slot)
		score, step := max(s.scores[i], s.best[owner].Score), a.step(c)
		if math.IsInf(score, 1) {
			continue // it is full
		}
		if step > 0 && c.Novel <= lead.Novel && 2*c.Novel >= lead.Novel && c.Cost <= lead.Cost+step {
			s.alternatives = append(s.alternatives, alternative{score, step, owner})
		} else if owner != a.v.owner(lead.Slot) || c.Novel > a.maxNovel {
			ceiling = min(ceiling, score)
		}
	}
	return ceiling
}

// fillLevel returns the score that so many requests reach if each takes the cheapest alternative. It
// starts from the level of one alternative alone, and shares the requests among those below the level
// until that stops falling.
func fillLevel(list []alternative, requests float64) float64 {
	level := math.Inf(1)
	for _, c := range list {
		level = min(level, c.score+requests*c.step)
	}
	for {
		total, perScore := requests, 0.0
		for _, c := range list {
			if c.score <= level {
				total += c.score / c.step
				perScore += 1 / c.step
			}
		}
		next := total / perScore
		if !(next < level) {
			return level
		}
		level = next
	}
}
