package pace

import (
	"cmp"
	"math"
	"time"

	"kvca/internal/heuristic"
	"kvca/router/queue/room"
	"kvca/state/ledger"
)

// Pacer limits the lower priorities on one engine. A Lockstep feeds it. The zero value limits nothing.
type Pacer struct {
	engine engine
	steps  steps
	stalls stalls
	drain  drain
	loads  [ledger.Priorities]Load

	// level and streams describe the highest priority that has recently had streams. It last had them at streamedAt.
	level      int
	streams    ledger.PriorityWork
	streamedAt time.Duration
	// beats counts the reports of tokens that were at least beatTime apart. The last one came at beatAt.
	beats  int64
	beatAt time.Duration
	// silentSince is the time since which several streams have run without any token.
	silentSince time.Duration

	// debt and rate form a token bucket for the prefill of lower priorities. rate is the allowed prefill in bytes per
	// second, and debt is the bytes that they have had beyond that. They may add prefill while debt is negative.
	debt, rate float64
	// duty is rate as a fraction of the engine's time.
	duty float64
	// isHeld says that the last call of limit allowed lower priorities only leastDuty.
	isHeld bool

	last, lastRead moment
}

const (
	// slowdown is the default goal, as a multiple of a token's time without lower priorities. It is less than the
	// promised factor of 2, because the time oscillates around the goal.
	slowdown = 1.85
	// leastGoal is the lowest default goal, in seconds. People read far more slowly.
	leastGoal = 0.025
	// leastSlowdown is the lowest goal, as a multiple of a token's time without lower priorities. It replaces a
	// configured goal that is lower, so that no goal can starve them.
	leastSlowdown = 1.15
	// leastDuty is the fraction of the time that lower priorities get for their prefill in any case.
	leastDuty = 0.03
	// farBelow is the factor by which a configured goal must exceed the measured time per token to turn pacing off.
	farBelow = 3
	// untimedToken is the assumed time per token, in seconds, until it has been measured. It is the time of a step that
	// is full of prompts.
	untimedToken = 0.3
	// drainedPart is the fraction of the lower priorities' sequences that may still run when the idle step is measured,
	// because the last responses take long.
	drainedPart = 1.0 / 32
	// maxDrainReadings ends the drain after about two minutes.
	maxDrainReadings = 120
	// burstSeconds is the depth of the token bucket: unused allowance is saved up for this long.
	burstSeconds = 0.25
	// maxDebtSeconds is the longest pause that one prompt can cause.
	maxDebtSeconds = 30
	// linger is how long after the last timed token the limit on sequences stays active. New streams may come soon, and
	// sequences take long to end.
	linger = 15 * time.Second
	// MaxSilence is how long streams may get no token on a working engine. It is longer than a prefill plus the first
	// sample after it.
	MaxSilence = 4 * time.Second
	// maxFirstSample is how long streams may pause the prompts of lower priorities on an engine that has no timed token
	// yet.
	maxFirstSample = 2 * MaxSilence
)

// Level returns the index of a priority in ledger.Work.ByPriority.
func Level(p room.Priority) int { return int(min(max(p, room.First), room.Last) - room.First) }

// drain tracks how far lower priorities have left the engine, so that the idle step can be measured.
type drain struct {
	from     float64 // their highest number of sequences during the drain
	readings int     // the length of the drain so far
	alone    int     // the readings in which they did not slow the streams
}

// isOver reports whether the streams have been alone for long enough to measure the idle step. step is in seconds, and
// a reading counts as one second.
func (d *drain) isOver(step float64) bool {
	needed := min(max(aloneReadings, aloneSteps*step), maxAloneReadings)
	return float64(d.alone) >= needed || d.readings >= maxDrainReadings
}

// moment is an engine's work at one time, summed over all nodes. Sequences and Streams count what is running. The other
// fields are running totals, so only their differences matter: Prefill, Events (the timed tokens), Micros (their time)
// and LogSteps (the logarithms of their median gaps).
type moment struct {
	ledger.Work
	at time.Duration
}

// prefillSince returns the prefill that this level and all lower priorities have booked since an earlier moment.
func (m *moment) prefillSince(earlier *moment, level int) (bytes float64) {
	for i := level; i < ledger.Priorities; i++ {
		bytes += float64(max(m.ByPriority[i].Prefill-earlier.ByPriority[i].Prefill, 0))
	}
	return bytes
}

// limit returns what lower priorities may add to the engine, whose current work is w.
func (p *Pacer) limit(w *ledger.Work, now time.Duration) room.Pacing {
	p.advance(moment{Work: *w, at: now})
	p.isHeld = false
	p.duty, p.rate = 0, 0
	// Prompts are limited only while streams run, or their paused conversations have to stay cached. Sequences stay
	// limited for linger.
	limitsPrefill := w.ByPriority[p.level].Streams > 0 || p.keepsCache(now)
	lingers := now-p.beatAt <= linger
	isTimed := len(p.steps.kept) > 0
	duty, sequences := 0.0, math.Inf(1)
	switch {
	case p.isFarBelowGoal():
		return room.Pacing{}
	case isTimed && (limitsPrefill || lingers):
		duty, sequences = p.allowance()
	case p.awaitsFirstSample():
		p.stalls.speed = cmp.Or(p.stalls.speed, p.engine.provenRate)
	default:
		return room.Pacing{}
	}
	p.isHeld = duty <= leastDuty
	if p.keepsCache(now) {
		// All prompts together may replace the cache once per pause, and the streams' own prompts use a part of that.
		duty = min(duty, (1/p.streams.Pause.Seconds()-p.loads[p.level].Turnover)*p.engine.memory/p.stalls.speed)
	}
	p.duty = max(duty, leastDuty)
	p.rate = p.duty * p.stalls.speed
	limit := room.Pacing{Below: room.First + room.Priority(p.level), Prefill: math.Inf(1), Sequences: sequences - float64(SequencesBelow(w, p.level))}
	if limitsPrefill {
		limit.Prefill = -p.debt
	}
	return limit
}

// awaitsFirstSample reports whether streams have just begun beside busy lower priorities, whose prompts should then
// pause. Between a batch's prompts, the streams would get only a token or two per second. So their first sample would
// come late, and would mistake stalls for steps.
func (p *Pacer) awaitsFirstSample() bool {
	lowerDuty := 0.0
	for _, l := range p.loads[p.level+1:] {
		lowerDuty += l.Duty
	}
	return p.last.ByPriority[p.level].Streams > 0 && p.stalls.unread < maxFirstSample.Seconds() && lowerDuty >= leastLowerLoad
}

// allowance returns the fraction of the time that the goal leaves for the prompts of lower priorities, and their
// maximum number of sequences. Both shrink in proportion while the most recent tokens miss the goal, because the
// estimate of stalls takes many seconds to adapt.
func (p *Pacer) allowance() (duty, sequences float64) {
	goal, step := p.goal(), p.step()
	longestStep := goal * (1 - p.loads[p.level].Duty)
	part := min(goal/p.stalls.recent.Or(0), 1)
	if p.stalls.unread > linger.Seconds() { // streams may be silent for minutes, and old steps must not shut others out
		step = p.steps.idle.seconds
		part = 1
	} else if p.seeksIdleStep() || step >= longestStep {
		return 0, 1 // the least that lower priorities get
	}
	return part * (longestStep - step) / goal, max(part*p.steps.sequencesWithin(longestStep, fewSequences*p.engine.ranks), 1)
}

// step returns the time of a step without prompts, in seconds.
func (p *Pacer) step() float64 {
	return p.steps.current(p.stalls.perToken(), p.stalls.prefillRate()/p.engine.rateByAnswers)
}

// seeksIdleStep reports whether the goal depends on an idle step that has not been measured without lower priorities
// yet.
func (p *Pacer) seeksIdleStep() bool {
	return !p.steps.isIdleKnown && p.goal() > goalOf(&p.streams, 0)
}

// Beats returns a counter that grows while any stream of any node gets tokens, by at most one per step.
func (p *Pacer) Beats() int64 { return p.beats }

// IsSilent reports whether several streams had all received nothing for MaxSilence at the last call of limit. The
// engine may be hung.
func (p *Pacer) IsSilent() bool {
	return p.last.at-p.silentSince > MaxSilence
}

// keepsCache reports whether a paused conversation may still continue. Prompts must not replace the whole cache before
// then.
func (p *Pacer) keepsCache(now time.Duration) bool {
	return now < p.streamedAt+p.streams.Pause
}

// SequencesBelow counts the running sequences of the priorities below a level.
func SequencesBelow(w *ledger.Work, level int) (sequences int64) {
	for _, lower := range w.ByPriority[level+1:] {
		sequences += lower.Sequences
	}
	return sequences
}

// advance accounts for the time since the last call. The debt is frozen while no stream runs, or every short stream
// would coincide with a long prompt. Prompts that are still pending when streams begin count as debt too, or the engine
// would never catch up with them.
func (p *Pacer) advance(now moment) {
	seconds, hadStreams := max(now.at-p.last.at, 0).Seconds(), p.last.ByPriority[p.level].Streams > 0
	if hadStreams || p.keepsCache(now.at) {
		p.settleDebt(&now, seconds)
	}
	if hadStreams {
		p.stalls.addPrefill(now.prefillSince(&p.last, 0), seconds)
	}
	if now.Events != p.last.Events && now.at-p.beatAt >= beatTime {
		p.beats++
		p.beatAt = now.at
	}
	if now.Events != p.last.Events || p.last.ByPriority[p.level].Streams < 2 {
		p.silentSince = now.at
	}
	p.last = now
	for level, work := range now.ByPriority {
		if work.Streams > 0 && (level <= p.level || p.streams.Streams == 0 || now.at-p.streamedAt > linger) {
			p.level, p.streams, p.streamedAt = level, work, now.at
			break
		}
	}
	if !hadStreams && now.ByPriority[p.level].Streams > 0 && heuristic.Uses("pending-prefill-debt") {
		p.debt = max(p.debt, p.engine.pending)
	}
}

// settleDebt updates the token bucket for the seconds since the last call. The rate assumes the mean prefill of the
// streams' own priority, so lower priorities are also charged for any excess over that mean. They keep leastDuty in any
// case.
func (p *Pacer) settleDebt(now *moment, seconds float64) {
	prefill, rate := now.prefillSince(&p.last, p.level+1), p.rate
	if p.duty > leastDuty {
		prefill = now.prefillSince(&p.last, p.level)
		rate += p.loads[p.level].Turnover * p.engine.memory
	}
	debt := p.debt + prefill - rate*seconds
	p.debt = min(max(debt, -p.rate*burstSeconds), rate*maxDebtSeconds)
}

// isFarBelowGoal reports whether all streams have a configured goal that is met without pacing.
func (p *Pacer) isFarBelowGoal() bool {
	return p.streams.Unstated == 0 && farBelow*cmp.Or(p.stalls.perToken(), untimedToken) < p.streams.Goal.Seconds()
}

// goal returns the seconds that a token may take. It is based on the time per token without lower priorities, when the
// streams would be spread over all engines.
func (p *Pacer) goal() float64 {
	spread := float64(cmp.Or(p.streams.GatheredPercent, 100)) / 100
	return goalOf(&p.streams, p.steps.idle.seconds*p.loads[p.level].slowdownOf(spread))
}

// DefaultGoal returns the seconds that a token may take without a configured goal, if it takes alone seconds without
// lower priorities.
func DefaultGoal(alone float64) float64 { return max(leastGoal, slowdown*alone) }

// goalOf returns the strictest goal among streams whose tokens take alone seconds without lower priorities.
func goalOf(streams *ledger.PriorityWork, alone float64) float64 {
	goal, usual := streams.Goal.Seconds(), DefaultGoal(alone)
	if goal == 0 || streams.Unstated > 0 && usual < goal {
		return usual
	}
	return max(goal, leastSlowdown*alone)
}

// read learns from the work that limit has seen since the last reading.
func (p *Pacer) read() {
	if p.last.at > p.lastRead.at {
		p.readTokens(&p.last, &p.lastRead)
		p.readLoads(&p.last, &p.lastRead)
	}
	p.lastRead = p.last
}

func (p *Pacer) readTokens(now, before *moment) {
	tokens, seconds := float64(now.Events-before.Events), float64(now.Micros-before.Micros)/1e6
	lower := float64(min(SequencesBelow(&now.Work, p.level), SequencesBelow(&before.Work, p.level)))
	p.readDrain(lower, p.isHeld || now.prefillSince(before, p.level+1) == 0)
	if tokens <= 0 || seconds <= 0 {
		return
	}
	median := math.Exp(float64(now.LogSteps-before.LogSteps)/tokens/ledger.StepScale) / 1e6
	next := step{seconds: min(median, seconds/tokens), own: float64(p.streams.Sequences), lower: lower}
	p.steps.add(next, p.drain.isOver(next.seconds))
	p.stalls.addTokens(tokens, seconds, p.step())
	p.stalls.learnSpeed(p.engine.prefillRate, p.leastSpeed(), p.isHeld)
}

// leastSpeed returns the lower limit for stalls.speed, which is the engine's proven prefill speed. Steps vary, and
// beside few prompts that variation alone would look like a very low speed. There is no lower limit while the stalls
// exceed what the goal allows.
func (p *Pacer) leastSpeed() float64 {
	if p.stalls.inSteps() < p.step()/p.goal() {
		return 0
	}
	return p.engine.provenRate
}

// readDrain updates the drain. lower is the number of sequences of lower priorities, and isQuiet says that they had
// hardly any prefill. Readings without tokens count too, or rare streams would keep an engine empty for long.
func (p *Pacer) readDrain(lower float64, isQuiet bool) {
	d := &p.drain
	if p.isHeld && p.seeksIdleStep() {
		d.from = max(d.from, lower)
		d.readings++
	} else {
		*d = drain{alone: d.alone}
	}
	few := max(fewSequences*p.engine.ranks, drainedPart*d.from)
	if isQuiet && lower <= few {
		d.alone++
	} else if d.readings == 0 { // during a drain, quiet readings need not be consecutive
		d.alone = 0
	}
}

// readLoads updates what each priority takes of the engine. A priority's share of the step's growth is its share of the
// sequences or of the contexts, whichever is less. The level -1 stands for all priorities.
func (p *Pacer) readLoads(now, before *moment) {
	seconds, contexts, sequences := (now.at - before.at).Seconds(), p.engine.written, float64(SequencesBelow(&now.Work, -1))
	for _, work := range now.ByPriority {
		contexts += float64(work.Contexts)
	}
	growth := max(ratio(p.step(), p.steps.idle.seconds)-1, 0)
	for level, work := range now.ByPriority {
		prefill := (now.prefillSince(before, level) - now.prefillSince(before, level+1)) / seconds
		ofSequences := ratio(float64(work.Sequences), sequences)
		ofContexts := ratio(float64(work.Contexts)+ofSequences*p.engine.written, contexts)
		fill := p.engine.fillOf(ofContexts, ofSequences, contexts)
		if p.engine.slots > 0 {
			fill = max(fill, float64(work.Sequences)/p.engine.slots)
		}
		if level == p.level { // the idle step already includes some of its sequences
			ofSequences = ratio(max(float64(work.Sequences)-p.steps.idle.own, 0), sequences-p.steps.idle.own)
		}
		duty := prefill / cmp.Or(p.stalls.speed, p.engine.prefillRate)
		p.loads[level].follow(Load{Duty: duty, Steps: growth * min(ofSequences, ofContexts), Fill: fill, Turnover: prefill / p.engine.memory}, seconds)
	}
}

// State returns what Gather needs to know.
func (p *Pacer) State() State {
	return State{Loads: p.loads, IdleStep: p.steps.idle.seconds, TokenSeconds: p.stalls.perToken(), KeepsCache: p.keepsCache(p.last.at)}
}
