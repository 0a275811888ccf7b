package router

import (
	"math"
	"slices"
	"time"

	"kvca/router/internal/cost"
	"kvca/state/cbr"
	"kvca/state/session"
)

const (
	// pressureCacheTime is how long a pressure is taken from what it was: it moves on a scale
	// of minutes, and working it out for thousands of backends takes longer than all else.
	pressureCacheTime = 250 * time.Millisecond
	// maxPressure stands for a pressure of 1 in the byte that Backend has for it.
	maxPressure = math.MaxUint8
	// residentTurns is after how many of a model's usual turns an idle session counts 37 % as a resident. Most
	// sessions end without saying so.
	residentTurns = 8
)

// readLoads fills loads, and completes the states by them and by the speeds that answers have shown.
func (q *selection) readLoads(m *model) {
	q.loads = q.router.batches.BackendLoads(q.loads[:0], q.numbers)
	q.leastQueued = math.MaxInt64
	for i := range q.states {
		f, load := &q.states[i], &q.loads[i]
		if b := q.eligible[i]; b.wasSlow.Load() {
			f.slowness = m.slownessOf(b, q.now)
		}
		f.active = min(load.Active+f.bypass, maxRunning)
		q.leastQueued = min(q.leastQueued, load.Novel)
	}
}

// readInput fills input with all that the cost depends on. Call readLoads first.
func (q *selection) readInput(c *CostConfig, m *model) {
	in := &q.input
	in.Weights = c.weights(q.router.cfg.ActiveBytes)
	in.Model = m.Snapshot()
	in.Request = cost.Request{Bytes: q.req.Bytes, FollowUp: q.req.Phase == cbr.FollowUp}
	in.Request.OutputTokens, in.Request.Context = m.expectedAnswer(q.req, q.now)
	in.Request.SampleTokens = q.sampleTokens(m)
	in.Prefix = cost.Prefix{Longest: q.longest, Shared: q.shared, Sharers: q.sharers}
	in.Session = cost.Session{
		Agent: q.req.Session.Agent, Starts: q.hint.starts, Continues: q.continuesSession(),
		Home: q.hint.backend, Expired: q.hint.expired, LastBytes: q.hint.lastBytes,
	}
	if s := &in.Session; s.Continues && s.Expired == 0 && !q.states[s.Home].slotted {
		s.HomeBytes = int64(q.eligible[s.Home].mirror.Load()) * int64(q.router.cfg.BlockSize)
	}
	q.readCandidates(c.Pressure)
	q.readResidents(m)
	q.readSlotCaches(m)
	q.readLoading(m)
	in.Evicted = q.evictedPlaces(in.Evicted[:0])
}

// readCandidates fills the input's candidates. pressure is CostConfig.Pressure.
func (q *selection) readCandidates(pressure time.Duration) {
	nowMillis := uint64(q.now/time.Millisecond) + 1 // 0 stands for never
	candidates := slices.Grow(q.input.Candidates[:0], len(q.states))[:len(q.states)]
	for i := range candidates {
		c, f, load := &candidates[i], &q.states[i], &q.loads[i]
		*c = cost.Candidate{}
		c.Slowness = f.slowness
		c.Held = q.held[i]
		c.Queued = load.Novel
		c.Active = f.active
		c.KnownContexts = load.Requests
		c.ContextBytes = load.ContextBytes
		c.Slots = f.slots
		if f.room > 0 && f.active > f.room && !q.eligible[i].hasTiers() {
			c.Room = int32(f.room)
		}
		c.Remote = f.remote
		if c.Ahead() > 0 {
			answerSeconds := max(q.input.Request.OutputTokens*q.input.Model.StepSeconds, 1) // until a request has waited there
			c.SecondsPerSlot = q.eligible[i].queue.secondsPerSlot.Or(answerSeconds / float64(f.slots))
		}
		if f.mirrored {
			level := uint8(f.pressure)
			if was := f.pressure >> 8; was == 0 || nowMillis-was >= uint64(pressureCacheTime/time.Millisecond) {
				level = q.renewPressure(i, pressure, nowMillis)
			}
			c.Pressure = float64(level) / maxPressure
			c.Pinned = math.Float64frombits(q.eligible[i].usage.Load())
		}
	}
	q.input.Candidates = candidates
}

// renewPressure works out and stores cost.Candidate.Pressure of the eligible backend i, from 0 to maxPressure.
func (q *selection) renewPressure(i int, scale time.Duration, nowMillis uint64) uint8 {
	f := &q.states[i]
	level := uint8(0)
	if age, full := q.router.locations.Age(f.number, q.now); full {
		level = pressureLevel(age, scale)
	}
	q.eligible[i].pressure.Store(nowMillis<<8 | uint64(level))
	return level
}

// pressureLevel is the pressure of a full cache whose next block to be evicted has been idle for age.
func pressureLevel(age, scale time.Duration) uint8 {
	return uint8(math.Round(maxPressure * math.Exp(-float64(age)/float64(scale))))
}

// readResidents fills the input's residents, if its session needs them.
func (q *selection) readResidents(m *model) {
	in := &q.input
	in.Residents = in.Residents[:0]
	if !in.Session.Starts && !in.Session.Continues {
		return
	}
	if sessions, ok := q.router.cfg.Sessions.(residentCounter); ok {
		q.residents = sessions.ResidentsWithin(q.residents, q.req.Session.Key, residentTurns*m.TurnInterval(), q.now)
	} else {
		q.residents = q.router.cfg.Sessions.Residents(q.residents, q.req.Session.Key, q.now)
	}
	for i := range q.states {
		var others session.Residents
		if s := q.states[i].number; int(s) < len(q.residents) && q.residents[s].Generation == q.router.locations.Generation(s) {
			others = q.residents[s]
		}
		in.Residents = append(in.Residents, others)
	}
}
